#define _GNU_SOURCE
#include "CCurl.h"

#include <curl/curl.h>
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FUNCTIONS(X) \
    X(global_init) X(easy_init) X(easy_setopt) X(easy_perform) X(easy_getinfo) X(easy_strerror) X(easy_cleanup) X(slist_append) \
    X(slist_free_all)

// A store cannot make this process use more memory than this for one response.
enum { response_bytes_max = 256 << 20 };

static struct {
#define DECLARE(name) __typeof__(curl_##name) *name;
    FUNCTIONS(DECLARE)
    bool is_loaded;
} curl;

static void load(void) {
    // Without RTLD_DEEPBIND, libcurl would call this binary's OpenSSL in place of the one that it was built for.
    void *library = dlopen("libcurl.so.4", RTLD_NOW | RTLD_DEEPBIND);
    if (!library) library = dlopen("libcurl-gnutls.so.4", RTLD_NOW | RTLD_DEEPBIND);
    if (!library) return;
#define FIND(name) if (!(curl.name = dlsym(library, "curl_" #name))) return;
    FUNCTIONS(FIND)
    curl.is_loaded = curl.global_init(CURL_GLOBAL_DEFAULT) == CURLE_OK;
}

struct covey_curl {
    CURL *handle;
    char *head, *body;
    char error[CURL_ERROR_SIZE];
};

static size_t receive(char *bytes, size_t size, size_t count, void *stream) {
    return ftell(stream) < response_bytes_max ? fwrite(bytes, size, count, stream) : 0;
}

#define SET(option, value) (curl.easy_setopt(client->handle, CURLOPT_##option, value) == CURLE_OK)

covey_curl *covey_curl_open(const char *trusted_ca, const char *proxy, long timeout_seconds) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, load);
    covey_curl *client = curl.is_loaded ? calloc(1, sizeof *client) : NULL;
    if (!client) return NULL;
    client->handle = curl.easy_init();
    bool is_set = client->handle && SET(ERRORBUFFER, client->error) && SET(NOSIGNAL, 1L) && SET(PATH_AS_IS, 1L)
        && SET(HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1) && SET(SUPPRESS_CONNECT_HEADERS, 1L) && SET(CONNECTTIMEOUT, timeout_seconds)
        && SET(LOW_SPEED_LIMIT, 1L) && SET(LOW_SPEED_TIME, timeout_seconds) && SET(WRITEFUNCTION, receive) && SET(HEADERFUNCTION, receive)
        && (!*trusted_ca || (SET(CAINFO, trusted_ca) && SET(CAPATH, (char *)NULL)))
        && (!proxy ? SET(PROXY, "") : !*proxy || (SET(PROXY, proxy) && SET(NOPROXY, "")));
    if (is_set) return client;
    covey_curl_close(client);
    return NULL;
}

void covey_curl_close(covey_curl *client) {
    curl.easy_cleanup(client->handle);
    free(client->head);
    free(client->body);
    free(client);
}

/// Returns null if memory is short.
static struct curl_slist *header_list(const char *fields) {
    // This removes a field that libcurl would add, and that costs a round trip.
    struct curl_slist *list = curl.slist_append(NULL, "Expect:");
    for (const char *end; list && *fields; fields = end + (*end != 0)) {
        end = strchrnul(fields, '\n');
        char *line = strndup(fields, end - fields);
        if (!line || !curl.slist_append(list, line)) {
            curl.slist_free_all(list);
            list = NULL;
        }
        free(line);
    }
    return list;
}

covey_curl_response covey_curl_send(
    covey_curl *client, const char *method, const char *url, const char *fields, const unsigned char *body, size_t body_bytes) {
    covey_curl_response response = {0};
    size_t head_bytes;
    free(client->head);
    free(client->body);
    client->head = client->body = NULL;
    client->error[0] = 0;
    FILE *head = open_memstream(&client->head, &head_bytes), *content = open_memstream(&client->body, &response.body_bytes);
    struct curl_slist *list = header_list(fields);
    bool has_body = strcmp(method, "PUT") == 0 || strcmp(method, "POST") == 0;
    bool is_set = head && content && list && SET(URL, url) && SET(HTTPHEADER, list) && SET(HEADERDATA, head) && SET(WRITEDATA, content)
        && (has_body ? SET(POSTFIELDSIZE_LARGE, (curl_off_t)body_bytes) && SET(POSTFIELDS, body_bytes ? (const char *)body : "")
                     : SET(HTTPGET, 1L))
        && SET(CUSTOMREQUEST, method);
    CURLcode code = is_set ? curl.easy_perform(client->handle) : CURLE_OUT_OF_MEMORY;
    if (code == CURLE_OK) code = curl.easy_getinfo(client->handle, CURLINFO_RESPONSE_CODE, &response.status);
    curl.slist_free_all(list);
    if (head && fclose(head) != 0) code = CURLE_OUT_OF_MEMORY;
    if (content && fclose(content) != 0) code = CURLE_OUT_OF_MEMORY;
    response.head = client->head;
    response.body = (unsigned char *)client->body;
    if (code != CURLE_OK) response.error = client->error[0] ? client->error : curl.easy_strerror(code);
    response.is_permanent = code == CURLE_PEER_FAILED_VERIFICATION || code == CURLE_SSL_CACERT_BADFILE || code == CURLE_URL_MALFORMAT
        || code == CURLE_WRITE_ERROR;
    return response;
}
