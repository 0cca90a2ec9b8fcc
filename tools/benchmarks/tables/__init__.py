"""The tables of the benchmarks page that are a grid of figures. To add one, also list it in `page.CHAPTERS`."""

from benchmarks.tables import background, data_size, everyday, failures, gets, pages, resources, throughput

TABLES = {
    name: table
    for module in (failures, throughput, gets, pages, everyday, data_size, background, resources)
    for name, table in module.TABLES.items()
}
