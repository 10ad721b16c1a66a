auth:
    - client: stolen-*
      allow: false
acl:
    - username:
      filters:
        plant/secret: 0
