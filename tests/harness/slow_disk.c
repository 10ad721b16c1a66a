// SPDX-License-Identifier: Apache-2.0
// Preloaded into a broker: every fsync and fdatasync takes SYNC_DELAY_US microseconds longer.

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd)
{
	const char *delay = getenv("SYNC_DELAY_US");

	if (delay)
		usleep(atoi(delay));
	return syscall(call, fd);
}

int fsync(int fd)
{
	return delayed(SYS_fsync, fd);
}

int fdatasync(int fd)
{
	return delayed(SYS_fdatasync, fd);
}
