// SPDX-License-Identifier: Apache-2.0
// Preloaded into a broker: every fsync and fdatasync takes SYNC_DELAY_US microseconds longer, and waits for
// as long as the file SYNC_STALL_FILE exists.

#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd)
{
	const char *delay = getenv("SYNC_DELAY_US");
	const char *stall = getenv("SYNC_STALL_FILE");

	if (delay && atoi(delay) > 0)
		usleep(atoi(delay));
	while (stall && access(stall, F_OK) == 0)
		usleep(1000);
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
