# SPDX-License-Identifier: Apache-2.0
"""Conditional requests, and rivals that send one at the same moment."""

from concurrent.futures import ThreadPoolExecutor

CREATE, CHANGE = {"If-None-Match": "*"}, {"If-Match": "*"}
BANS, TENANTS, USERS = "/api/v1/bans", "/api/v1/tenants", "/api/v1/auth/users"
RIVALS = 9


def winner(apis, method, path, body_of):
    """Several callers create one thing at once, through all nodes. Returns the number of the only one who succeeds."""

    def create(number):
        return apis[number % len(apis)].request(method, path, body_of(number), CREATE).status

    with ThreadPoolExecutor(RIVALS) as pool:
        statuses = list(pool.map(create, range(RIVALS)))
    assert sorted(statuses) == [200] + [412] * (RIVALS - 1)
    return statuses.index(200)
