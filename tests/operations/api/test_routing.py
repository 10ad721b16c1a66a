# SPDX-License-Identifier: Apache-2.0
"""What all routes have in common: errors, the Allow header and the OpenAPI document."""

import pytest


@pytest.mark.parametrize(
    "method, path, allowed",
    [("POST", "/metrics", {"GET", "HEAD"}), ("GET", "/api/v1/node/n1", {"DELETE"}), ("PUT", "/api/v1/node/n1/drain", {"POST"})],
)
def test_a_wrong_method_is_told_the_right_ones(api, method, path, allowed):
    answer = api.request(method, path)
    assert path in answer.expect(405)["detail"]
    assert set(answer.headers["Allow"].split(",")) == allowed


def test_a_path_part_that_is_no_utf8_is_a_bad_request(api):
    api.request("POST", "/api/v1/node/%FF/drain").expect(400)


def test_the_openapi_document_has_aliases_errors_and_unique_operation_ids(api):
    paths = api.get("/openapi.json")["paths"]
    assert {"/mqtt/stats", "/api/v1/mqtt/stat/overall", "/healthz"} <= set(paths)
    operations = [operation for item in paths.values() for operation in item.values()]
    assert len({operation["operationId"] for operation in operations}) == len(operations)
    assert all("4XX" in operation["responses"] for operation in operations)
