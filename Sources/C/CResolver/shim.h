// Imports CResolver: the includes, and inline functions for what Swift cannot import (macros, variadics). No policy belongs here.
#ifndef COVEY_CResolver_SHIM_H
#define COVEY_CResolver_SHIM_H
#include <arpa/nameser.h>
#include <resolv.h>
#endif
