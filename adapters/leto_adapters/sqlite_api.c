/* Leto's SQLite extension. It needs only the C library: Python gives it the functions of SQLite
   and of xxHash, because two copies of SQLite in one process drop each other's file locks. */

#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

/* --- SQLite's table of functions; see sqlite_api.py ---------------------------------------- */

const void *leto_sqlite_api;

int sqlite3_extension_init(void *database, char **error, const void *api) {
    (void)database;
    (void)error;
    leto_sqlite_api = api;
    return 0;
}

/* --- The reader of committed pages; see database/storage/native_reader.py ------------------ */

/* The format is that of database/storage/tree.py. */
enum { PAGE_BYTES = 4096, CHILD_BITS = 8, CHILDREN = 256, ROOT_LEVEL = 4, REFERENCE_BYTES = 8 };
enum { SQLITE_PAGE_BYTES_MIN = 512 };
/* The cache has this many slots for the lowest inner nodes, and one for each level above. */
enum { LOW_SLOTS = 1024, SLOTS = LOW_SLOTS + ROOT_LEVEL - 1 };
/* Pages whose numbers are equal modulo this share a flag in `is_skipped`. */
enum { SKIP_FLAGS = 2039 };

struct {
    int (*blob_open)(void *, const char *, const char *, const char *, int64_t, int, void **);
    int (*blob_reopen)(void *, int64_t);
    int (*blob_bytes)(void *);
    int (*blob_read)(void *, void *, int, int);
    int (*blob_close)(void *);
    void *(*mutex_alloc)(int);
    int (*mutex_try)(void *);
    void (*mutex_leave)(void *);
    uint64_t (*xxh3)(const void *, size_t, uint64_t);
} leto_functions;

typedef struct {
    uint64_t reference;
    unsigned char content[CHILDREN * REFERENCE_BYTES];
} Node;

typedef struct {
    pthread_mutex_t mutex; /* a thread that forks ends the reads of all other threads */
    void *store;           /* NULL outside of leto_reader_begin and leto_reader_end */
    void *blob;
    uint64_t root;
    int64_t size_bytes;
    char is_skipped[SKIP_FLAGS];
    Node *nodes[SLOTS];
} Reader;

/* The `sqlite3_file` of database/vfs.py. */
typedef struct File {
    void *methods;
    Reader *reader;
    int (*read_in_python)(struct File *, char *, int, int64_t);
} File;

static __thread void *opened_connection;
static __thread unsigned opened_count;

/* SQLite calls this for each new connection, as an automatic extension. */
int leto_on_connection_opened(void *connection, char **error, const void *api) {
    (void)error;
    (void)api;
    opened_connection = connection;
    opened_count++;
    return 0;
}

unsigned leto_opened_count(void) { return opened_count; }

/* Return the connection that this thread has opened since that count, if there is exactly one. */
void *leto_opened_since(unsigned count) {
    return opened_count == count + 1 ? opened_connection : NULL;
}

Reader *leto_reader_new(void) {
    Reader *reader = calloc(1, sizeof *reader);
    if (reader) pthread_mutex_init(&reader->mutex, NULL);
    return reader;
}

void leto_reader_free(Reader *reader) {
    for (int slot = 0; slot < SLOTS; slot++) free(reader->nodes[slot]);
    pthread_mutex_destroy(&reader->mutex);
    free(reader);
}

void leto_reader_begin(Reader *reader, void *store, uint64_t root, int64_t size_bytes,
                       const uint32_t *skipped_pages, int skipped_count) {
    pthread_mutex_lock(&reader->mutex);
    memset(reader->is_skipped, 0, sizeof reader->is_skipped);
    while (skipped_count--) reader->is_skipped[*skipped_pages++ % SKIP_FLAGS] = 1;
    reader->store = store;
    reader->root = root;
    reader->size_bytes = size_bytes;
    pthread_mutex_unlock(&reader->mutex);
}

static void close_blob(Reader *reader) {
    if (reader->blob) leto_functions.blob_close(reader->blob);
    reader->blob = NULL;
}

void leto_reader_end(Reader *reader) {
    pthread_mutex_lock(&reader->mutex);
    close_blob(reader);
    reader->store = NULL;
    pthread_mutex_unlock(&reader->mutex);
}

/* Copy a block into `content`, fill that up with zeros, and return whether the block is intact. */
static int load_block(Reader *reader, int level, uint64_t index, uint64_t reference, void *content,
                      int capacity) {
    uint64_t key = (((uint64_t)(ROOT_LEVEL - level) << CHILD_BITS * ROOT_LEVEL) + index) << 1;
    int64_t row = (int64_t)(key | (reference & 1));
    int error = reader->blob ? leto_functions.blob_reopen(reader->blob, row)
                             : leto_functions.blob_open(reader->store, "main", "blocks", "content",
                                                        row, 0, &reader->blob);
    int size = error ? 0 : leto_functions.blob_bytes(reader->blob);
    if (error || size < 0 || size > capacity ||
        leto_functions.blob_read(reader->blob, content, size, 0)) {
        close_blob(reader); /* SQLite cannot reopen it after an error */
        return 0;
    }
    memset((char *)content + size, 0, capacity - size);
    return (leto_functions.xxh3(content, size, key) | 3) == (reference | 1);
}

static const Node *load_node(Reader *reader, int level, uint64_t index, uint64_t reference) {
    int slot = level == 1 ? (int)(index % LOW_SLOTS) : LOW_SLOTS + level - 2;
    if (!reader->nodes[slot]) reader->nodes[slot] = calloc(1, sizeof(Node));
    Node *node = reader->nodes[slot];
    if (node && node->reference != reference) {
        node->reference = 0; /* a load that fails may have overwritten the content */
        if (!load_block(reader, level, index, reference, node->content, sizeof node->content))
            return NULL;
        node->reference = reference;
    }
    return node;
}

static uint64_t child_reference(const Node *node, uint64_t child_index) {
    const unsigned char *bytes = node->content + child_index % CHILDREN * REFERENCE_BYTES;
    uint64_t reference = 0;
    for (int position = REFERENCE_BYTES - 1; position >= 0; position--)
        reference = reference << 8 | bytes[position];
    return reference;
}

static int read_page(Reader *reader, uint64_t number, char *page) {
    uint64_t reference = reader->root;
    for (int level = ROOT_LEVEL; level && reference; level--) {
        const Node *node = load_node(reader, level, number >> CHILD_BITS * level, reference);
        if (!node) return 0;
        reference = child_reference(node, number >> CHILD_BITS * (level - 1));
    }
    if (reference) return load_block(reader, 0, number, reference, page, PAGE_BYTES);
    memset(page, 0, PAGE_BYTES);
    return 1;
}

/* Read a page for Python, even a skipped one. Return whether that has succeeded. */
int leto_reader_page(Reader *reader, uint32_t number, char *page) {
    pthread_mutex_lock(&reader->mutex);
    int is_done = reader->store && read_page(reader, number, page);
    pthread_mutex_unlock(&reader->mutex);
    return is_done;
}

/* The application's pages may be smaller or larger than those of the store. */
static int read_range(Reader *reader, char *buffer, int size, int64_t offset) {
    char page[PAGE_BYTES];
    while (size) {
        int start = (int)(offset % PAGE_BYTES);
        int count = size < PAGE_BYTES - start ? size : PAGE_BYTES - start;
        if (reader->is_skipped[offset / PAGE_BYTES % SKIP_FLAGS]) return 0;
        if (!read_page(reader, offset / PAGE_BYTES, count == PAGE_BYTES ? buffer : page)) return 0;
        if (count < PAGE_BYTES) memcpy(buffer, page + start, count);
        buffer += count;
        offset += count;
        size -= count;
    }
    return 1;
}

/* SQLite's xRead. Python handles header fields, skipped pages, the end of the file, and damage. */
int leto_read(File *file, char *buffer, int size, int64_t offset) {
    Reader *reader = file->reader;
    pthread_mutex_lock(&reader->mutex);
    int is_done = reader->store && size >= SQLITE_PAGE_BYTES_MIN &&
                  offset + size <= reader->size_bytes && read_range(reader, buffer, size, offset);
    pthread_mutex_unlock(&reader->mutex);
    return is_done ? 0 : file->read_in_python(file, buffer, size, offset);
}

/* --- The rollback journal, which stays in memory while it is small; see database/vfs.py ----- */

enum { JOURNAL_BYTES_MAX = 64 << 10 };
enum { SQLITE_NOMEM = 7, SQLITE_NOTFOUND = 12, SQLITE_IOERR_SHORT_READ = 522 };

typedef struct Journal Journal;
typedef int OpenFunction(void *vfs, const char *name, Journal *, int flags, int *out_flags);

/* SQLite's `sqlite3_io_methods`. */
typedef struct {
    int version;
    int (*close)(Journal *);
    int (*read)(Journal *, char *, int, int64_t);
    int (*write)(Journal *, const char *, int, int64_t);
    int (*truncate)(Journal *, int64_t);
    int (*sync)(Journal *, int);
    int (*size)(Journal *, int64_t *);
    void *locking[3]; /* SQLite never locks a journal */
    int (*control)(Journal *, int, void *);
    int (*sector_size)(Journal *);
    int (*characteristics)(Journal *);
} JournalMethods;

/* A `sqlite3_file`. It is smaller than that of the default VFS, which can replace it. */
struct Journal {
    const JournalMethods *methods;
    char *content;
    int size_bytes;
    int flags;
    void *vfs;
    OpenFunction *open;
};

/* Turn the journal into a temporary file of the default VFS. After an error, it is unchanged. */
static int journal_move_to_disk(Journal *journal) {
    Journal old = *journal;
    int error = old.open(old.vfs, NULL, journal, old.flags, NULL);
    if (!error && (error = journal->methods->write(journal, old.content, old.size_bytes, 0)))
        journal->methods->close(journal);
    if (error) *journal = old;
    else free(old.content);
    return error;
}

static int journal_close(Journal *journal) {
    free(journal->content);
    return 0;
}

static int journal_read(Journal *journal, char *buffer, int size, int64_t offset) {
    int64_t available = journal->size_bytes - offset;
    memset(buffer, 0, size);
    if (available > 0)
        memcpy(buffer, journal->content + offset, available < size ? available : size);
    return available < size ? SQLITE_IOERR_SHORT_READ : 0;
}

static int journal_write(Journal *journal, const char *data, int size, int64_t offset) {
    if (offset + size > JOURNAL_BYTES_MAX) {
        int error = journal_move_to_disk(journal);
        return error ? error : journal->methods->write(journal, data, size, offset);
    }
    if (offset > journal->size_bytes)
        memset(journal->content + journal->size_bytes, 0, offset - journal->size_bytes);
    memcpy(journal->content + offset, data, size);
    if (offset + size > journal->size_bytes) journal->size_bytes = (int)(offset + size);
    return 0;
}

static int journal_truncate(Journal *journal, int64_t size_bytes) {
    if (size_bytes < journal->size_bytes) journal->size_bytes = (int)size_bytes;
    return 0;
}

static int journal_sync(Journal *journal, int flags) {
    (void)journal;
    (void)flags;
    return 0;
}

static int journal_size(Journal *journal, int64_t *result) {
    *result = journal->size_bytes;
    return 0;
}

static int journal_control(Journal *journal, int operation, void *argument) {
    (void)journal;
    (void)operation;
    (void)argument;
    return SQLITE_NOTFOUND;
}

static int journal_no_property(Journal *journal) {
    (void)journal;
    return 0;
}

/* Open a journal. If it grows, it calls `open` with that VFS and those flags. */
int leto_journal_open(Journal *journal, OpenFunction *open, void *vfs, int flags) {
    static const JournalMethods methods = {
        1, journal_close, journal_read, journal_write, journal_truncate, journal_sync,
        journal_size, {NULL}, journal_control, journal_no_property, journal_no_property,
    };
    char *content = malloc(JOURNAL_BYTES_MAX);
    if (!content) return SQLITE_NOMEM;
    *journal = (Journal){&methods, content, 0, flags, vfs, open};
    return 0;
}

/* --- SQLite's global mutexes during a fork; see database/forks.py --------------------------- */

/* The numbers of SQLITE_MUTEX_STATIC_MAIN, MEM, OPEN, PRNG, LRU, PMEM and VFS1. */
static const int GLOBAL_MUTEXES[] = {2, 3, 4, 5, 6, 7, 11};
enum { GLOBAL_MUTEX_COUNT = sizeof GLOBAL_MUTEXES / sizeof *GLOBAL_MUTEXES };
/* The wait ends after a few seconds, in case a holder needs the thread that is forking. */
enum { FORK_ATTEMPTS_MAX = 20000, FORK_PAUSE_NS = 100000 };

static void *global_mutexes[GLOBAL_MUTEX_COUNT];
static __thread int held_count;

static void release_global_mutexes(void) {
    while (held_count) leto_functions.mutex_leave(global_mutexes[--held_count]);
}

/* Take all of them or none, because SQLite documents no order for them. */
static void take_global_mutexes(void) {
    for (int attempt = 0; attempt < FORK_ATTEMPTS_MAX; attempt++) {
        while (leto_functions.mutex_try(global_mutexes[held_count]) == 0)
            if (++held_count == GLOBAL_MUTEX_COUNT) return;
        release_global_mutexes();
        nanosleep(&(struct timespec){.tv_nsec = FORK_PAUSE_NS}, NULL);
    }
}

/* Make each fork wait until no other thread holds a mutex that the child will need. */
void leto_register_fork_handlers(void) {
    if (global_mutexes[0]) return;
    for (int index = 0; index < GLOBAL_MUTEX_COUNT; index++)
        global_mutexes[index] = leto_functions.mutex_alloc(GLOBAL_MUTEXES[index]);
    pthread_atfork(take_global_mutexes, release_global_mutexes, release_global_mutexes);
}
