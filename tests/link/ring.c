// Measures what io_uring could save a lock server: echo servers on epoll, or on one ring for all their connections.
//
//   cc -O2 ring.c -luring -o ring && ./ring epoll 64 3 && ./ring uring 64 3
//
// The arguments are the servers' kind, the connections and the servers. The client always uses epoll. Both ends
// compute for a moment between a read and a write, as they do for a lock. Needs liburing 2.3 and Linux 6.1.

#define _GNU_SOURCE
#include <err.h>
#include <liburing.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { CONNECTIONS_MAX = 256, BUFFER_BYTES = 1024, WORK = 2000, SECONDS = 1 };
static const __u64 SEND = ~0ULL;
static const char message[48];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void work(void) {
    for (volatile int step = 0; step < WORK; step++) {}
}

static long on_epoll(const int *sockets, int count, double until) {
    int poll = epoll_create1(0);
    struct epoll_event events[CONNECTIONS_MAX];
    for (int at = 0; at < count; at++)
        epoll_ctl(poll, EPOLL_CTL_ADD, sockets[at], &(struct epoll_event){EPOLLIN | EPOLLET, {.fd = sockets[at]}});
    long answered = 0;
    while (now() < until) {
        int ready = epoll_wait(poll, events, CONNECTIONS_MAX, 100);
        for (int at = 0; at < ready; at++) {
            char buffer[BUFFER_BYTES];
            if (recv(events[at].data.fd, buffer, sizeof buffer, MSG_DONTWAIT) <= 0) continue;
            work();
            send(events[at].data.fd, message, sizeof message, 0);
            answered++;
        }
    }
    return answered;
}

// Uses all that makes a ring cheap: registered files, multishot reads, provided buffers, and no completion for a send.
static void on_uring(const int *sockets, int count, double until) {
    static char buffers[CONNECTIONS_MAX][BUFFER_BYTES];
    struct io_uring ring;
    struct io_uring_buf_ring *pool = aligned_alloc(4096, CONNECTIONS_MAX * sizeof(struct io_uring_buf));
    struct io_uring_buf_reg registration = {.ring_addr = (__u64)pool, .ring_entries = CONNECTIONS_MAX};
    io_uring_buf_ring_init(pool);
    if (io_uring_queue_init(2 * CONNECTIONS_MAX, &ring, IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN) ||
        io_uring_register_files(&ring, sockets, count) || io_uring_register_buf_ring(&ring, &registration, 0))
        errx(1, "cannot set up a ring; use Linux 6.1 or later, with io_uring enabled");
    for (int id = 0; id < CONNECTIONS_MAX; id++)
        io_uring_buf_ring_add(pool, buffers[id], BUFFER_BYTES, id, CONNECTIONS_MAX - 1, id);
    io_uring_buf_ring_advance(pool, CONNECTIONS_MAX);
    for (int at = 0; at < count; at++) {
        struct io_uring_sqe *read = io_uring_get_sqe(&ring);
        io_uring_prep_recv_multishot(read, at, NULL, 0, 0);
        read->flags |= IOSQE_BUFFER_SELECT | IOSQE_FIXED_FILE;
        read->buf_group = 0;
        read->user_data = at;
    }
    while (now() < until) {
        io_uring_submit_and_wait(&ring, 1);
        struct io_uring_cqe *done;
        unsigned head, seen = 0;
        io_uring_for_each_cqe(&ring, head, done) {
            seen++;
            if (done->res <= 0 || done->user_data == SEND) continue;
            work();
            int id = done->flags >> IORING_CQE_BUFFER_SHIFT;
            io_uring_buf_ring_add(pool, buffers[id], BUFFER_BYTES, id, CONNECTIONS_MAX - 1, 0);
            io_uring_buf_ring_advance(pool, 1);
            struct io_uring_sqe *write = io_uring_get_sqe(&ring);
            io_uring_prep_send(write, done->user_data, message, sizeof message, 0);
            write->flags |= IOSQE_FIXED_FILE | IOSQE_CQE_SKIP_SUCCESS;
            write->user_data = SEND;
        }
        io_uring_cq_advance(&ring, seen);
    }
}

static void connect_pairs(int *near, int *far, int count) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t length = sizeof address;
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    if (bind(listener, (void *)&address, length) || listen(listener, 1)) err(1, "cannot listen");
    getsockname(listener, (void *)&address, &length);
    for (int at = 0; at < count; at++) {
        near[at] = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(near[at], (void *)&address, length)) err(1, "cannot connect");
        far[at] = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
        setsockopt(near[at], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        setsockopt(far[at], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    }
}

int main(int count, char **words) {
    int connections = count == 4 ? atoi(words[2]) : 0, servers = count == 4 ? atoi(words[3]) : 0;
    if (servers < 1 || servers > connections || connections > CONNECTIONS_MAX ||
        (strcmp(words[1], "epoll") && strcmp(words[1], "uring")))
        errx(2, "say epoll or uring, 1 to %d connections, and no more servers than connections", CONNECTIONS_MAX);
    int near[CONNECTIONS_MAX], far[CONNECTIONS_MAX];
    pid_t children[CONNECTIONS_MAX];
    connect_pairs(near, far, connections);
    for (int server = 0; server < servers; server++) {
        int first = server * connections / servers, own = (server + 1) * connections / servers - first;
        if ((children[server] = fork()) < 0) err(1, "cannot start a server");
        if (children[server]) continue;
        if (strcmp(words[1], "uring")) on_epoll(far + first, own, now() + 2 * SECONDS);
        else on_uring(far + first, own, now() + 2 * SECONDS);
        return 0;
    }
    for (int at = 0; at < connections; at++) send(near[at], message, sizeof message, 0);
    long trips = on_epoll(near, connections, now() + SECONDS);
    for (int server = 0; server < servers; server++) {
        kill(children[server], SIGKILL);
        waitpid(children[server], NULL, 0);
    }
    struct rusage used;
    getrusage(RUSAGE_CHILDREN, &used);
    double us = (used.ru_utime.tv_sec + used.ru_stime.tv_sec) * 1e6 + used.ru_utime.tv_usec + used.ru_stime.tv_usec;
    printf("%s: %ld round trips a second, %.1f us of the servers' time for each\n", words[1], trips / SECONDS, us / trips);
}
