// Imports CLMDB: the includes, and inline functions for what Swift cannot import (macros, variadics). No policy belongs here.
#ifndef COVEY_CLMDB_SHIM_H
#define COVEY_CLMDB_SHIM_H
#include <lmdb.h>

// Prefetches the cache line at an address, which need not be readable.
static inline void covey_prefetch(const void *address) { __builtin_prefetch(address); }
#endif
