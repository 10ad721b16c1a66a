# The black and white list, which auth.blacklist-path names. It is asked before the source, from the top down.

auth:
  - {client: "stolen-*", allow: false}
  # `allow: true` admits without a password:
  #- {remote: 10.1.2.3, allow: true}

acl:
  # Only ops reads $SYS. For other topics, no filter here matches, so the source decides.
  - {username: ops, filters: {"$SYS/#": 1}}
  - {filters: {"$SYS/#": 0}}
