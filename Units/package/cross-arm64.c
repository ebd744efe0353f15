// Linked only by cross-arm64: functions of glibc 2.38 that the Swift runtime of Debian unstable calls, and that Debian 12 lacks.

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

// The C23 versions differ only in accepting the prefix "0b".
long __isoc23_strtol(const char *text, char **end, int base) { return strtol(text, end, base); }

long long __isoc23_strtoll(const char *text, char **end, int base) { return strtoll(text, end, base); }

int __isoc23_sscanf(const char *text, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    int count = vsscanf(text, format, arguments);
    va_end(arguments);
    return count;
}

size_t strlcpy(char *destination, const char *source, size_t size) {
    snprintf(destination, size, "%s", source);
    return strlen(source);
}
