/* Stands in for node components that are irrelevant to the tests: pause, CoreDNS and kube-proxy. It runs until it is terminated.
 * With -conf it also serves the health probes of CoreDNS. `kubeadm upgrade` starts it with -v, and waits for it to exit. */

#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

static void end(int signal) {
    (void)signal;
    _exit(0);
}

static int listening(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    int one = 1, listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
    return bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 16) ? -1 : listener;
}

int main(int count, char **args) {
    if (count > 1 && !strcmp(args[1], "-v")) return 0;
    signal(SIGTERM, end);
    signal(SIGINT, end);
    signal(SIGPIPE, SIG_IGN);
    /* As the first process of a pod it inherits orphaned processes. */
    signal(SIGCHLD, SIG_IGN);
    if (count == 1 || strcmp(args[1], "-conf")) for (;;) pause();

    static const char response[] = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nOK";
    struct pollfd ports[] = {{.fd = listening(8080), .events = POLLIN}, {.fd = listening(8181), .events = POLLIN}};
    for (;;) {
        poll(ports, 2, -1);
        for (int i = 0; i < 2; i++) {
            if (!(ports[i].revents & POLLIN)) continue;
            char request[4096];
            int connection = accept(ports[i].fd, 0, 0);
            if (read(connection, request, sizeof request) > 0) write(connection, response, sizeof response - 1);
            close(connection);
        }
    }
}
