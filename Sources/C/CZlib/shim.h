// Imports CZlib: the includes, and inline functions for what Swift cannot import (macros, variadics). No policy belongs here.
#ifndef COVEY_CZlib_SHIM_H
#define COVEY_CZlib_SHIM_H
#include <zlib.h>

// Adding 16 to the window size selects the gzip format.
static inline int covey_inflate_init_gzip(z_stream *stream) { return inflateInit2(stream, MAX_WBITS + 16); }
#endif
