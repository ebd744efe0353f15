// Linux calls that Swift's Glibc module lacks: headers that it leaves out, and plain functions for calls that need _GNU_SOURCE, are
// variadic or take a union. (Defining _GNU_SOURCE here would change types that the Glibc module shares.) No policy belongs here.
#ifndef COVEY_CLINUX_H
#define COVEY_CLINUX_H

#include <malloc.h>
#include <stdint.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/timerfd.h>
#include <sys/xattr.h>

struct sockaddr;

int covey_open(const char *path, int flags, unsigned mode);
int covey_accept(int listener);
int covey_bind(int descriptor, const void *address, unsigned length);
int covey_connect(int descriptor, const void *address, unsigned length);
int covey_socket_name(int descriptor, int of_peer, void *address, unsigned *length);
int covey_numeric_host(const void *address, unsigned length, char *host, unsigned size);
int covey_host_name(const void *address, unsigned length, char *host, unsigned size);
int covey_resolve(const char *name, int type, void *answer, int size);
int covey_thread_name(const char *name);
int covey_end_with_parent(int signal);
int covey_epoll_control(int epoll, int operation, int descriptor, uint32_t events, uint64_t data);
uint64_t covey_event_data(const struct epoll_event *event);
uint32_t covey_event_bits(const struct epoll_event *event);

// The page faults of the calling thread. A major fault means that it waited for the disk.
struct covey_faults { long major, minor; };
struct covey_faults covey_page_faults(void);

// Reserves the blocks of a file with fallocate(2). Where that is not supported, posix_fallocate would write one byte to every block
// instead of failing. Returns 0 or errno.
int covey_allocate(int descriptor, int64_t length);

// Makes writes to a file bypass the page cache, or not (O_DIRECT). Returns 0 or errno.
int covey_bypass_cache(int descriptor, int bypass);

// Starts writeback of a file's cached data, without waiting for it. Returns 0 or errno.
int covey_start_writeback(int descriptor);
// The same, after waiting for the previous writeback. The caller must handle an error, because a later sync will not report it again.
int covey_pace_writeback(int descriptor);

// True if the kernel reports that the clock is NTP-synchronized.
int covey_clock_is_synchronised(void);

// Executes the open binary `program` in a new session, with an empty environment and with no_new_privs set. If `user` is not 0, the child
// runs as that user and only in `group`, and in an empty network namespace if this process may create one. Returns the process ID, or -1
// and sets errno.
int covey_spawn_confined(int program, char *const *words, int input, int output, unsigned user, unsigned group);

// Creates a pipe that no child inherits, even one that another thread starts at the same moment.
int covey_pipe(int *ends);

// The commit that this binary was built from; empty unless the Makefile linked it.
const char *covey_commit(void);

// True if a child has ended. The child can still be waited for.
int covey_has_ended(int process);

// Updates a CRC-32C with the CPU instruction. `crc` is the internal state, which is the checksum with all bits inverted.
typedef uint32_t (*covey_crc32c)(uint32_t crc, const void *bytes, long count);
// Returns null if the CPU lacks the instruction.
covey_crc32c covey_crc32c_instruction(void);

// The magic number of the file system of a path; 0 if it cannot be determined.
unsigned int covey_file_system(const char *path);

#endif
