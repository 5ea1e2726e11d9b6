/* A program on libdlm for the agent's tests. Its first argument says what it does in the lockspace "test".
 * It ends with a message at the first answer that is wrong. */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <libdlm.h>

#define CHECK(fact) do { if (!(fact)) { printf("line %d: %s: %m\n", __LINE__, #fact); exit(1); } } while (0)

static dlm_lshandle_t space;

/* As in lvmlockd, the status block is not aligned. */
struct __attribute__((packed)) lock {
	char padding;
	struct dlm_lksb block;
	char value[DLM_LVB_LEN];
	sem_t *done;
};
#define BLOCK(lock) ((struct dlm_lksb *)((char *)(lock) + 1))

static void completed(void *lock) { sem_post(((struct lock *)lock)->done); }

/* Requests or converts a lock by callback or by waiting, and returns its status. */
static int ask(struct lock *lock, const char *name, int mode, int flags)
{
	lock->block.sb_lvbptr = lock->value;
	if (!lock->done) {
		CHECK(!dlm_ls_lock_wait(space, mode, BLOCK(lock), flags, name, strlen(name), 0, 0, 0, 0));
	} else {
		CHECK(!dlm_ls_lock(space, mode, BLOCK(lock), flags, name, strlen(name), 0, completed, lock, 0, 0));
		CHECK(!sem_wait(lock->done));
	}
	return lock->block.sb_status;
}

static void unlock(struct lock *lock)
{
	if (!lock->done) {
		CHECK(!dlm_ls_unlock_wait(space, lock->block.sb_lkid, 0, BLOCK(lock)));
	} else {
		CHECK(!dlm_ls_unlock(space, lock->block.sb_lkid, 0, BLOCK(lock), lock));
		CHECK(!sem_wait(lock->done));
		/* Each operation has one callback. */
		CHECK(sem_trywait(lock->done));
	}
	CHECK(lock->block.sb_status == EUNLOCK);
}

/* The file "counter", which the programs of all machines map. */
static volatile struct { long stop, count, holder; } *shared;

/* Counts under an exclusive lock, in the file and in the value block, until the test says stop. */
static void *count(void *by_callback)
{
	sem_t done;
	long mine = 0, in_value;
	sem_init(&done, 0, 0);
	for (; !shared->stop || !mine; mine++) {
		struct lock lock = { .done = by_callback ? &done : NULL };
		CHECK(!ask(&lock, "counter", mine % 2 ? LKM_NLMODE : LKM_EXMODE, LKF_VALBLK));
		CHECK(mine % 2 == 0 || !ask(&lock, "counter", LKM_EXMODE, LKF_VALBLK | LKF_CONVERT));
		CHECK(!__atomic_exchange_n(&shared->holder, 1, __ATOMIC_SEQ_CST));
		memcpy(&in_value, lock.value, sizeof in_value);
		CHECK(in_value == shared->count || lock.block.sb_flags & DLM_SBF_VALNOTVALID);
		usleep(100);
		in_value = ++shared->count;
		memcpy(lock.value, &in_value, sizeof in_value);
		__atomic_store_n(&shared->holder, 0, __ATOMIC_SEQ_CST);
		CHECK(!ask(&lock, "counter", LKM_NLMODE, LKF_VALBLK | LKF_CONVERT));
		unlock(&lock);
	}
	return NULL;
}

/* Counts on two threads, and in a child that shares the handle. */
static void counts(void)
{
	pthread_t thread;
	int status;
	shared = mmap(0, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, open("counter", O_RDWR), 0);
	CHECK(shared != MAP_FAILED && !dlm_ls_pthread_init(space));
	CHECK(!pthread_create(&thread, 0, count, "by callback"));
	if (!fork()) {
		count(NULL);
		CHECK(!dlm_close_lockspace(space));
		_exit(0);
	}
	count(NULL);
	CHECK(!pthread_join(thread, 0) && wait(&status) > 0 && !status);
}

/* Takes locks until it is killed. */
static void holds(const char *prefix, int locks, int flags)
{
	for (int number = 0; number < locks; number++) {
		struct lock lock = { 0 };
		char name[64];
		snprintf(name, sizeof name, "%s%d", prefix, number);
		CHECK(!ask(&lock, name, LKM_EXMODE, flags));
	}
	puts("holds");
	pause();
}

/* Prints the microseconds of a lock and its unlock. */
static void measures(int pairs)
{
	struct timespec start, end;
	clock_gettime(CLOCK_MONOTONIC, &start);
	for (int pair = 0; pair < pairs; pair++) {
		struct lock lock = { 0 };
		CHECK(!ask(&lock, "measured", LKM_EXMODE, 0));
		unlock(&lock);
	}
	clock_gettime(CLOCK_MONOTONIC, &end);
	printf("%.0f\n", ((end.tv_sec - start.tv_sec) * 1e6 + (end.tv_nsec - start.tv_nsec) / 1e3) / pairs);
}

int main(int argc, char **argv)
{
	setvbuf(stdout, 0, _IOLBF, 0);
	CHECK(argc > 1 && (space = strcmp(argv[1], "creates") ? dlm_open_lockspace("test") : dlm_create_lockspace("test", 0600)));
	if (!strcmp(argv[1], "counts"))
		counts();
	if (!strcmp(argv[1], "holds"))
		holds(argv[2], atoi(argv[3]), argc > 4 ? LKF_PERSISTENT : 0);
	if (!strcmp(argv[1], "measures"))
		measures(atoi(argv[2]));
	return dlm_close_lockspace(space);
}
