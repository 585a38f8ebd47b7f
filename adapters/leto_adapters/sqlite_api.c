/* A SQLite extension that only publishes the table of functions that SQLite passes to it.
   See sqlite_api.py. It needs no headers and no libraries. */

const void *leto_sqlite_api;

int sqlite3_extension_init(void *database, char **error, const void *api) {
    (void)database;
    (void)error;
    leto_sqlite_api = api;
    return 0;
}
