// One HTTP request at a time, with the host's libcurl. The library is loaded on first use, so only hosts with an S3 target need it.
#pragma once

#include <stdbool.h>
#include <stddef.h>

typedef struct covey_curl covey_curl;

typedef struct {
    long status;
    /// The response's header lines and its body, or else why there is none. They are valid until the next request.
    const char *head;
    const unsigned char *body;
    size_t body_bytes;
    const char *error;
    /// A retry cannot help, for example because a certificate was rejected.
    bool is_permanent;
} covey_curl_response;

/// Returns null if libcurl cannot be loaded. An empty `trusted_ca` selects the system's CAs. An empty `proxy` selects the one in the
/// environment, and a null one none. A request fails when it makes no progress for `timeout_seconds`.
covey_curl *covey_curl_open(const char *trusted_ca, const char *proxy, long timeout_seconds);
void covey_curl_close(covey_curl *client);

/// `fields` has one header field per line.
covey_curl_response covey_curl_send(
    covey_curl *client, const char *method, const char *url, const char *fields, const unsigned char *body, size_t body_bytes);
