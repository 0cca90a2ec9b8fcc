"""Operations on whole buckets."""
