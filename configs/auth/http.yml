# An HTTP service checks logins and lists rules: corqtt --auth-way=1 --auth-ds=http --auth-path=configs/auth/http.yml
# docs/auth-sources.md has an example, and configs/SETTINGS.md every key.

auth-mode: 1  # the key of a login: 0 no check, 1 user name, 2 client id
acl-mode: 1   # the key of a client's rules, with the same values

method: post
content-type: application/json
auth-url: http://127.0.0.1:9000/mqtt/auth  # gets {"user":"ann","password":"..."}, answers 1
acl-url: http://127.0.0.1:9000/mqtt/acl    # gets {"user":"ann"}, answers {"plant/#":3}

extra-fields: false  # true adds clientid and ip to a login
cache:
  logins: false      # true caches accepted logins for ttl
