/* A direct write holds its file's glock (gfs2's cluster lock). If its buffer is a mapping of another file, a page fault
 * on the buffer needs that file's glock too. Two nodes that do this in opposite directions keep taking the glocks from
 * each other. This program is one of those nodes.
 *
 * Usage: writer write|read OWN_FILE OTHER_FILE SECONDS
 *
 * Each file has 16 parts of 64 KiB. I/O number n copies part n % 7 of one file to part 8 + n % 8 of the other. With
 * "read", it reads its own file into the mapping, and the word "write" below stands for such a read.
 *
 * It opens the files, prints "ready" and waits for SIGUSR1, so that both nodes start together. It then writes for
 * SECONDS, and prints one line of JSON:
 *
 *   total                the number of all writes, from which the files' final contents follow
 *   completed            the number of writes that completed in each interval of 10 ms
 *   longest_s            the duration of the longest write, up to the end of the run
 *   longest_unfinished   whether that write was still in progress at the end of the run
 *
 * A write that completes after the end is not counted, because a starved write succeeds as soon as the other node
 * stops. A short or failed write ends the program with status 1. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { FILE_BYTES = 1024 * 1024, WRITE_BYTES = 64 * 1024, INTERVALS_PER_SECOND = 100, SECONDS_MAX = 60 };

struct report {
    unsigned total;
    unsigned completed[SECONDS_MAX * INTERVALS_PER_SECOND];
    double longest_s;
    bool longest_unfinished;
};

static double monotonic_seconds(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static char *map_file(const char *path) {
    int file = open(path, O_RDWR);
    if (file < 0)
        err(1, "cannot open %s", path);
    char *mapping = mmap(NULL, FILE_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapping == MAP_FAILED)
        err(1, "cannot map %s", path);
    return mapping;
}

static void wait_for_start(void) {
    sigset_t start;
    int received;
    sigemptyset(&start);
    sigaddset(&start, SIGUSR1);
    /* Block the signal first. Otherwise it would kill the process if it arrived before sigwait. */
    sigprocmask(SIG_BLOCK, &start, NULL);
    puts("ready");
    fflush(stdout);
    sigwait(&start, &received);
}

static void measure(bool reads, int target, char *mapping, int seconds, struct report *report) {
    const double start = monotonic_seconds();
    double write_began = 0;
    for (;;) {
        off_t from = report->total % 7 * WRITE_BYTES, to = (8 + report->total % 8) * WRITE_BYTES;
        ssize_t written = reads ? pread(target, mapping + to, WRITE_BYTES, from)
                                : pwrite(target, mapping + from, WRITE_BYTES, to);
        report->total++;
        if (written < 0)
            err(1, "a direct I/O failed");
        if (written != WRITE_BYTES)
            errx(1, "a direct I/O transferred only %zd of %d bytes", written, WRITE_BYTES);

        double elapsed = monotonic_seconds() - start;
        bool run_is_over = elapsed >= seconds;
        double duration = (run_is_over ? seconds : elapsed) - write_began;
        if (duration > report->longest_s) {
            report->longest_s = duration;
            report->longest_unfinished = run_is_over;
        }
        if (run_is_over)
            return;
        report->completed[(int)(elapsed * INTERVALS_PER_SECOND)]++;
        write_began = elapsed;
    }
}

static void print_report(const struct report *report, int seconds) {
    printf("{\"total\":%u,\"longest_s\":%f,\"longest_unfinished\":%s,\"completed\":[", report->total, report->longest_s,
           report->longest_unfinished ? "true" : "false");
    for (int interval = 0; interval < seconds * INTERVALS_PER_SECOND; interval++)
        printf("%s%u", interval ? "," : "", report->completed[interval]);
    puts("]}");
}

int main(int argc, char **argv) {
    static struct report report;
    int seconds = argc == 5 ? atoi(argv[4]) : 0;
    if (seconds < 1 || seconds > SECONDS_MAX)
        errx(2, "usage: writer write|read OWN_FILE OTHER_FILE SECONDS, with SECONDS from 1 to %d", SECONDS_MAX);
    int target = open(argv[2], O_RDWR | O_DIRECT);
    if (target < 0)
        err(1, "cannot open %s", argv[2]);
    char *mapping = map_file(argv[3]);

    wait_for_start();
    measure(strcmp(argv[1], "read") == 0, target, mapping, seconds, &report);
    print_report(&report, seconds);
    return 0;
}
