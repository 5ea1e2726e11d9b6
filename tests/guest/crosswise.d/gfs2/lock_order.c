// SPDX-License-Identifier: GPL-2.0-only
/*
 * Lock ordering for direct I/O whose buffer is mapped from other gfs2 files.
 *
 * A direct I/O holds the glock of its file, the target, and a page fault on its buffer needs the glock of the mapped
 * file. gfs2 avoids a deadlock by releasing the target before it faults the buffer in, so another node can take the
 * pages away before the retry. With the module parameter lock_order, the I/O keeps the target instead:
 *
 *  - The fault handler waits for a glock only if its inode number is higher than those of all glocks of the I/O.
 *    Otherwise it uses a trylock. The I/O holds the glock from then on.
 *  - If the trylock fails, so does the page fault. The I/O then releases all its glocks, and waits for the missing one.
 *    This lock cycle cannot run in the fault handler: a demotion waits for the file's direct I/O in flight, and the
 *    handler cannot know whether the faulting task has any.
 *
 * The policies are:
 *
 *   nofault     Use none of this, as in an unmodified kernel.
 *   try-cycle   A lock cycle releases the missing glock as soon as it is granted, so the retry can fail again.
 *   ordered     A lock cycle takes all glocks in order, and keeps them.
 *   escalate    Use nofault until a retry has made no progress, and then ordered.
 *
 * An I/O that finds its whole buffer in memory runs the same code under every policy.
 *
 * This is an experiment. It takes mmap_lock under the target's glock, whereas mmap(2) takes a glock under mmap_lock,
 * and it holds the target during faults on memory that other filesystems or userfaultfd serve. A patch for mainline
 * would have to order those waits too, and would find the I/O through task_struct instead of a list.
 */
#include <linux/gfs2_ondisk.h>
#include <linux/module.h>
#include <linux/sched/signal.h>
#include <linux/sizes.h>

#include "gfs2.h"
#include "incore.h"
#include "glock.h"
#include "lock_order.h"

enum { NOFAULT, TRY_CYCLE, ORDERED, ESCALATE };
static const char *const policy_names[] = { "nofault", "try-cycle", "ordered", "escalate" };
static int policy = NOFAULT;

static int set_policy(const char *name, const struct kernel_param *param)
{
	int found = sysfs_match_string(policy_names, name);

	if (found < 0)
		return found;
	WRITE_ONCE(policy, found);
	return 0;
}

static int get_policy(char *buffer, const struct kernel_param *param)
{
	return sysfs_emit(buffer, "%s\n", policy_names[READ_ONCE(policy)]);
}

static const struct kernel_param_ops policy_ops = { .set = set_policy, .get = get_policy };
module_param_cb(lock_order, &policy_ops, NULL, 0644);
MODULE_PARM_DESC(lock_order, "How direct I/O locks a mapped buffer: nofault, try-cycle, ordered or escalate");

static unsigned int lock_cycles_max;
module_param(lock_cycles_max, uint, 0644);
MODULE_PARM_DESC(lock_cycles_max, "The most lock cycles that one direct I/O has needed; write 0 to reset it");

/* The I/Os that are faulting their buffers in. */
static LIST_HEAD(faulting);
static DEFINE_SPINLOCK(faulting_lock);

static struct gfs2_lock_order *order_of_current(void)
{
	struct gfs2_lock_order *order, *found = NULL;

	/* Only a task adds its own entry, so it cannot miss that entry here. */
	if (list_empty(&faulting))
		return NULL;
	spin_lock(&faulting_lock);
	list_for_each_entry(order, &faulting, link)
		if (order->task == current)
			found = order;
	spin_unlock(&faulting_lock);
	return found;
}

static u64 number_of(const struct gfs2_holder *gh)
{
	return gh->gh_gl->gl_name.ln_number;
}

/* Takes a fault's glock. For a task in an ordered I/O, the I/O holds the glock, and @gh stays unqueued. */
int gfs2_fault_glock_nq(struct vm_fault *vmf, struct gfs2_holder *gh)
{
	struct gfs2_lock_order *order = order_of_current();
	struct inode *inode = file_inode(vmf->vma->vm_file);
	struct gfs2_mapped_file *file;
	unsigned int state, i;
	bool is_in_order;
	int error;

	if (!order)
		return gfs2_glock_nq(gh);
	if (order->must_cycle)
		return -EIO;
	/* A store faults twice, first for SH and then for EX. Taking EX at once avoids a conversion. */
	state = (vmf->flags & FAULT_FLAG_WRITE) && (vmf->vma->vm_flags & VM_SHARED) ? LM_ST_EXCLUSIVE : gh->gh_state;
	is_in_order = number_of(gh) > number_of(order->target);
	for (i = 0; i < order->count; i++) {
		struct gfs2_holder *held = &order->files[i].gh;

		if (held->gh_gl == gh->gh_gl && (held->gh_state == state || held->gh_state == LM_ST_EXCLUSIVE))
			return 0;
		order->has_given_up |= held->gh_gl == gh->gh_gl;
		is_in_order &= number_of(gh) > number_of(held);
	}
	/* The target's own pages cannot be cached under its glock, and two filesystems have no common order. */
	order->has_given_up |= gh->gh_gl == order->target->gh_gl || order->count == GFS2_MAPPED_FILES_MAX ||
			       GFS2_SB(inode) != order->target->gh_gl->gl_name.ln_sbd;
	if (order->has_given_up)
		return -EIO;

	file = &order->files[order->count++];
	/* Another thread may unmap and close the file while the I/O holds its glock. */
	ihold(inode);
	file->ip = GFS2_I(inode);
	gfs2_holder_init(gh->gh_gl, state, is_in_order ? 0 : LM_FLAG_TRY_1CB, &file->gh);
	error = gfs2_glock_nq(&file->gh);
	order->must_cycle = error == GLR_TRYFAILED;
	order->has_given_up = error && !order->must_cycle;
	return error ? -EIO : 0;
}

void gfs2_fault_glock_dq(struct gfs2_holder *gh)
{
	if (gfs2_holder_queued(gh))
		gfs2_glock_dq(gh);
}

static void unlock_files(struct gfs2_lock_order *order)
{
	unsigned int i;

	for (i = 0; i < order->count; i++)
		gfs2_fault_glock_dq(&order->files[i].gh);
}

/* Releases the glocks of the mapped files. The last reference to an inode takes glocks, so the target must be free. */
void gfs2_lock_order_release(struct gfs2_lock_order *order)
{
	unlock_files(order);
	while (order->count) {
		struct gfs2_mapped_file *file = &order->files[--order->count];

		gfs2_holder_uninit(&file->gh);
		iput(&file->ip->i_inode);
	}
}

/* Takes the target's glock and those of all mapped files, in the order of their inode numbers. */
static int lock_in_order(struct gfs2_lock_order *order)
{
	for (;;) {
		struct gfs2_holder *next = gfs2_holder_queued(order->target) ? NULL : order->target;
		unsigned int i;
		int error;

		for (i = 0; i < order->count; i++) {
			struct gfs2_holder *gh = &order->files[i].gh;

			if (!gfs2_holder_queued(gh) && (!next || number_of(gh) < number_of(next)))
				next = gh;
		}
		if (!next)
			return 0;
		gfs2_holder_reinit(next->gh_state, 0, next);
		error = gfs2_glock_nq(next);
		if (error)
			return error;
	}
}

static int cycle_locks(struct gfs2_lock_order *order)
{
	struct gfs2_holder *missing = &order->files[order->count - 1].gh;
	int error;

	order->must_cycle = false;
	if (++order->cycles > READ_ONCE(lock_cycles_max))
		WRITE_ONCE(lock_cycles_max, order->cycles);
	unlock_files(order);
	gfs2_glock_dq(order->target);
	if (order->policy == TRY_CYCLE) {
		gfs2_holder_reinit(missing->gh_state, 0, missing);
		error = gfs2_glock_nq(missing);
		gfs2_lock_order_release(order);
		if (error)
			return error;
	}
	return lock_in_order(order);
}

/*
 * Faults in the rest of a buffer under the target's glock. The I/O has met a missing page, and has nothing in flight.
 * @prev_count is the number of bytes that were left at gfs2's own last fault-in.
 *
 * Returns true if the I/O should retry under the target's glock, or fail with @order->error if that is set. Returns
 * false if it should continue as in an unmodified kernel.
 */
bool gfs2_lock_order_fault_in(struct gfs2_lock_order *order, struct gfs2_holder *target,
			      struct iov_iter *iter, size_t prev_count)
{
	size_t size = min_t(size_t, iov_iter_count(iter), SZ_1M), missing;

	if (!size || !user_backed_iter(iter) || order->has_given_up)
		return false;
	if (!order->is_ordered) {
		order->policy = READ_ONCE(policy);
		if (order->policy == NOFAULT || (order->policy == ESCALATE && prev_count != iov_iter_count(iter)))
			return false;
		order->is_ordered = true;
		order->task = current;
		order->target = target;
	}
	do {
		if (fatal_signal_pending(current))
			order->error = -EINTR;
		else if (order->must_cycle)
			order->error = cycle_locks(order);
		if (order->error)
			return true;

		spin_lock(&faulting_lock);
		list_add(&order->link, &faulting);
		spin_unlock(&faulting_lock);
		if (iov_iter_rw(iter) == WRITE)
			missing = fault_in_iov_iter_readable(iter, size);
		else
			missing = fault_in_iov_iter_writeable(iter, size);
		spin_lock(&faulting_lock);
		list_del(&order->link);
		spin_unlock(&faulting_lock);
	} while (order->must_cycle);

	/* gfs2's usual method takes the glocks again, and reports a bad address. */
	order->has_given_up |= missing == size;
	if (order->has_given_up)
		unlock_files(order);
	return !order->has_given_up;
}
