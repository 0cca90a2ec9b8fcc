"""The tables of the benchmarks page that are a grid of figures. To add one, also list it in `page.CHAPTERS`."""

from benchmarks.tables import background, data_size, everyday, failures, resources, throughput

TABLES = failures.TABLES | throughput.TABLES | everyday.TABLES | data_size.TABLES | background.TABLES | resources.TABLES
