"""Background protocols that are written as procedures, and their requests to peers."""
