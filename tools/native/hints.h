/* Move the code that handles exceptions out of the hot path, so that the rest fits into caches. */
struct _object;
void CPy_AddTraceback(const char *, const char *, int, struct _object *) __attribute__((cold));

/* Marks a function that runs only when its module is imported, and is not worth optimizing. */
#if defined(__GNUC__) && !defined(__clang__)
#define RUNS_ONCE __attribute__((optimize("O0")))
#else
#define RUNS_ONCE
#endif
