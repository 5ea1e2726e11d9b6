/* SPDX-License-Identifier: GPL-2.0-only */
#ifndef __LOCK_ORDER_DOT_H__
#define __LOCK_ORDER_DOT_H__

#include <linux/mm.h>
#include <linux/uio.h>

#include "incore.h"

/* An I/O whose buffer maps more files than this continues without lock ordering. */
#define GFS2_MAPPED_FILES_MAX 6

/* A file that the buffer maps. Its holder is queued except during a lock cycle. */
struct gfs2_mapped_file {
	struct gfs2_inode *ip;
	struct gfs2_holder gh;
};

/* The glocks of one direct I/O. It lives on the task's stack, and starts out as zeros. */
struct gfs2_lock_order {
	struct list_head link;
	struct task_struct *task;
	struct gfs2_holder *target;
	struct gfs2_mapped_file files[GFS2_MAPPED_FILES_MAX];
	unsigned int count;
	unsigned int cycles;
	int policy;
	int error;
	/* The I/O faults its buffer in without releasing the target. */
	bool is_ordered;
	/* A trylock on the last of the files has failed. */
	bool must_cycle;
	/* The I/O has returned to gfs2's usual method for good. */
	bool has_given_up;
};

bool gfs2_lock_order_fault_in(struct gfs2_lock_order *order, struct gfs2_holder *target,
			      struct iov_iter *iter, size_t prev_count);
void gfs2_lock_order_release(struct gfs2_lock_order *order);
int gfs2_fault_glock_nq(struct vm_fault *vmf, struct gfs2_holder *gh);
void gfs2_fault_glock_dq(struct gfs2_holder *gh);

#endif /* __LOCK_ORDER_DOT_H__ */
