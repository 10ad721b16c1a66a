# Settings of corqtt: every key with its meaning, what it takes and its default.
# Each key shows its default. One that depends on other things is empty, and its comment says what
# applies. Flags and CORQTT_* variables override this file; an unknown key is an error.
# Durations: 500ms, 10s, 5m, 2h, 1d. Sizes: 512KiB, 64MiB, 1GiB (1024), kB, MB, GB (1000).
# The cluster block, even an empty one, switches cluster mode on.

# a second settings file, such as the one that all nodes share, whose keys this file overrides; a relative
# path begins at this file's folder
# takes a path; default: none
#include:

# answer /api/v1/node/config, /api/v1/cluster/stat/* and DELETE /api/v1/node/NAME as comqtt does
# takes true or false; flag --comqtt-api
#comqtt-api: false

# number of shards, the threads that serve clients; it may change between restarts
# takes a whole number from 1 to 64; flag --shards; default: one per usable CPU, less one in cluster mode
#shards:

# CPUs that shards are pinned to, one shard each
# takes a list of CPU numbers without repeats, like 0,2 or 0-3; flag --cpus; default: the CPUs that the
# process may use; with one or two of them nothing is pinned
#cpus:

# event loop of a shard; auto uses glommio, or epoll if io_uring is denied or the memlock limit is too low
# takes auto, glommio, epoll; flag --runtime
#runtime: auto

# what a cluster node does at SIGTERM: drain disconnects clients and stays a member, leave also hands over its
# sessions and leaves the cluster, now exits at once
# takes drain, leave, now; flag --leave
#leave: drain

# where sessions, retained messages and queues are kept
# takes memory/0, redb/1/bolt, fjall/2/badger, redis/3; flag --storage-way; default: fjall; redis if its
# address is named, and redb if storage-path holds corqtt.redb
#storage-way:

# directory of the embedded store
# takes a path; flag --storage-path; default: data/<node name>
#storage-path:

# when an embedded store is flushed to disk: before each acknowledgement (always), at an interval, or never
# takes always, never, or a duration of an hour at most (a number alone: milliseconds); flag --storage-sync
#storage-sync: always

# where connects, subscriptions and publishes are sent as records
# takes none/0, kafka/1
#bridge-way: none

# YAML file of the bridge
# takes a path; default: none
#bridge-path:

auth:
  # 1 and 2 switch the data source on, whose auth-mode chooses what identifies a client; unless this key is
  # written, anonymous listeners stay on loopback
  # takes anonymous/0, username/1, clientid/2; flag --auth-way; default: anonymous; username with auth.sources
  #way:
  # where credentials and access rules are
  # takes free/0, redis/1, mysql/2, postgresql/3, http/4, file/5, jwt/6; flag --auth-ds
  #datasource: free
  # YAML file of that data source
  # takes a path; flag --auth-path; default: none
  #conf-path:
  # with datasource file, a missing conf-path is a file without users, which refuses every client; for a first
  # start
  # takes true or false
  #users-optional: false
  # YAML file with the black and white list
  # takes a path; default: none
  #blacklist-path:
  # a verified client certificate gives the user name and replaces the password: its common name, or its first
  # DNS name
  # takes off, cn, san
  #certificate-user: off
  # a verified client certificate gives the tenant: the organization or the organizational unit of its subject
  # takes off, o, ou
  #certificate-tenant: off
  #sources:
      # name of one of several sources, which are asked in order; sessions belong to it, and those made with
      # auth.datasource to the name default
      # takes a text; default: its datasource
    #- name:
      # as auth.datasource
      # takes free/0, redis/1, mysql/2, postgresql/3, http/4, file/5, jwt/6; default: none
      #datasource:
      # as auth.conf-path
      # takes a path; default: none
      #conf-path:

mqtt:
  # MQTT over TCP
  # takes HOST:PORT, :PORT for all interfaces, or off; flag --tcp; default: 127.0.0.1:1883; :1883 (all
  # interfaces) with authentication; off with mqtt.listeners
  #tcp:
  # MQTT over WebSocket
  # takes HOST:PORT, :PORT for all interfaces, or off; flag --ws; default: 127.0.0.1:1882; :1882 (all
  # interfaces) with authentication; off with mqtt.listeners
  #ws:
  # HTTP interface; :8080 opens it on all interfaces
  # takes HOST:PORT, :PORT for all interfaces, or off; flag --http; default: 127.0.0.1:8080
  #http:
  # MQTT over QUIC
  # takes HOST:PORT, :PORT for all interfaces, or off; flag --quic; default: none
  #quic:
  # reverse proxies whose X-Forwarded-For gives the client's address on mqtt.ws and --wss, as addresses or
  # ranges
  # takes a list of address ranges like 10.0.0.0/8; flag --forwarded-from; default: none
  #forwarded-from:
  # topic filters whose messages name their publisher, in the user properties corqtt-client-id and
  # corqtt-username
  # takes a list of MQTT topic filters without $share; default: none
  #publisher-names:
  tls:
    # PEM file; when named, clients must show a certificate of this CA
    # takes a path; default: none
    #ca-cert:
    # PEM file with the server's certificate chain
    # takes a path; default: none
    #server-cert:
    # PEM file with the server's private key
    # takes a path; default: none
    #server-key:
    # largest TLS record sent, with header and tag, also in the handshake; for devices with small buffers
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 64 to 16384 bytes; default: full
    # records, unless the client asks for smaller ones
    #max-record-bytes:
    # whether QUIC clients may send early data
    # takes true or false
    #zero-rtt: false
  #listeners:
      # transport of the listener
      # takes tcp, tls, ws, wss, unix, quic
    #- kind: tcp
      # HOST:PORT, :PORT for all interfaces; a path for unix
      # takes a text; default: none
      #address:
      # permissions of a Unix socket, in octal; 0666 admits every local user
      # takes a text; default: 0660
      #mode:
      #tls:
        # as mqtt.tls.ca-cert
        # takes a path; default: mqtt.tls.ca-cert
        #ca-cert:
        # as mqtt.tls.server-cert
        # takes a path; default: mqtt.tls.server-cert
        #server-cert:
        # as mqtt.tls.server-key
        # takes a path; default: mqtt.tls.server-key
        #server-key:
        # PEM file with the intermediate certificates that server-cert lacks
        # takes a path; default: none
        #server-chain:
        # oldest TLS version accepted
        # takes 1.2, 1.3
        #min-version: 1.2
        # PEM file with revocation lists for client certificates
        # takes a path; default: none
        #crl:
        # as mqtt.tls.max-record-bytes
        # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 64 to 16384 bytes; default:
        # mqtt.tls.max-record-bytes
        #max-record-bytes:
      # load balancers that send a PROXY header, as address ranges
      # takes a list of address ranges like 10.0.0.0/8; default: none
      #proxy-protocol-from:
      # load balancers whose PROXY header may name a verified client certificate; each of them can log in as
      # any user
      # takes a list of address ranges like 10.0.0.0/8; default: none
      #proxy-certificates-from:
      # reverse proxies whose X-Forwarded-For gives the address of a WebSocket client, as addresses or ranges
      # takes a list of address ranges like 10.0.0.0/8; default: none
      #forwarded-from:
      # connections at once on this listener; 0 = only the global limit
      # takes a whole number
      #max-connections: 0
      # what identifies a client on this listener; 0 allows everything here
      # takes anonymous/0, username/1, clientid/2; default: auth-mode of the data source
      #auth:
      # names of the auth sources that this listener asks, in order
      # takes a list of texts; default: all of auth.sources
      #sources:
      # tenant of every client of this listener
      # takes a text; default: none
      #tenant:
      # replace each client's id with its user name, and refuse a client without one
      # takes true or false
      #username-as-client-id: false
      # refuse a client whose login or certificate names no tenant
      # takes true or false
      #require-tenant: false
      # Origins of browsers that may use WebSocket here; also * and null
      # takes a list of texts; default: none
      #allowed-origins:
      #rewrite:
          # pattern of topics as this listener's clients write them, such as evse/+kind/+id
          # takes a text; default: none
        #- client:
          # pattern of those topics for rules and everyone else, with the same named levels, such as
          # cp/+id/+kind
          # takes a text; default: none
          #broker:
  #bridges:
      # name of a bridge to another broker; bridges are added, changed and removed at SIGHUP
      # takes a text; default: none
    #- name:
      # tenant whose topics the bridge carries; * lets its rules name $tenants/NAME/TOPIC
      # takes a text; default: none
      #tenant:
      # URLs of the remote: mqtt://, mqtts://, ws:// or wss://; all but the first are fallbacks
      # takes a list of texts; default: none
      #address:
      # HTTP proxy that the connection goes through, as http://[USER:PASSWORD@]HOST:PORT
      # takes a URL that begins with http:// or https://; default: none
      #proxy:
      # MQTT version towards the remote; only in 5.0 can it say that it refuses a message
      # takes 3.1, 3.1.1, 5/5.0; default: 5, or 3.1.1 if the remote lacks 5 or the bridge has so far run
      # without it
      #protocol:
      # client id at the remote; each site needs its own
      # takes a text; default: generated for this site, and stored
      #client-id:
      # user name at the remote
      # takes a text; default: none
      #username:
      # password at the remote
      # takes a text; default: none
      #password:
      # file with the password, read for each connection; overrides password
      # takes a path; default: none
      #password-file:
      # time between pings; a link that is silent for 1.5 times as long is given up
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 65535 seconds
      #keepalive: 60s
      # time for an acknowledgement of the remote, after which the bridge reconnects
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 3600 seconds
      #ack-timeout: 15s
      # whether the session at the remote ends with each connection
      # takes true or false
      #clean-session: false
      # in 5.0, how long the remote is asked to keep the session without a connection
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 4294967295 seconds;
      # default: never
      #session-expiry:
      # before 5.0, whether CONNECT announces a bridge, which gets no echo of its own messages
      # takes true or false
      #try-private: true
      # in 5.0, whether CONNECT and messages have the user property corqtt-via, which ends loops
      # takes true or false
      #via: true
      # highest QoS on the link
      # takes a whole number from 0 to 2
      #max-qos: 2
      # unacknowledged messages to the remote, if its Receive Maximum is not lower
      # takes a whole number from 1 to 8192; default: 2048; before 5.0, at most 20 of them at QoS 2
      #max-inflight:
      # largest packet sent; a larger message becomes a dead letter; 0 = what the remote announces
      # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 268435460 bytes
      #max-packet-size: 0
      # messages per second to the remote; 0 = no limit
      # takes a whole number from 0 to 100000000
      #rate: 0
      # bytes of messages per second to the remote; 0 = no limit
      # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1099511627776 bytes
      #rate-bytes: 0
      # what happens to a message while the bridge's queue is full
      # takes drop-oldest, drop-new, reject/refuse, disconnect; default: mqtt.limits.queue-full if that is
      # written, or else reject
      #queue-full:
      # false clears the retain flag of messages to the remote
      # takes true or false
      #retain: true
      # whether the brokers get a retained 1 or 0 at notification-topic
      # takes true or false
      #notifications: true
      # topic of the bridge's state
      # takes a text; default: $SYS/broker/connection/<client-id>/state
      #notification-topic:
      # true keeps the state, and its will, from the remote
      # takes true or false
      #notifications-local-only: false
      #tls:
        # authorities of the remote's certificate, or that certificate itself, in place of the system's
        # takes a path; default: none
        #ca-cert:
        # certificate that the bridge shows to the remote
        # takes a path; default: none
        #client-cert:
        # private key of that certificate
        # takes a path; default: none
        #client-key:
        # protocol names offered in the TLS handshake
        # takes a list of texts; default: none
        #alpn:
      #topics:
          # topic filter behind the prefixes; empty maps the topic local-prefix to the topic remote-prefix
          # takes a text; default: none
        #- filter:
          # out goes to the remote, in comes from it
          # takes out, in, both
          #direction: out
          # highest QoS of the rule's messages; they wait during an outage only with 1 or 2
          # takes a whole number from 0 to 2
          #qos: 1
          # start of the topics on this broker; no slash is added
          # takes a text; default: none
          #local-prefix:
          # start of the topics at the remote; no slash is added
          # takes a text; default: none
          #remote-prefix:
  shared:
    # how a shared group chooses the member for a message
    # takes round-robin, random, sticky, hash-client, hash-topic, local-first
    #strategy: round-robin
    # strategies of groups by their names, where they differ
    # takes a block of keys with texts; default: none
    #groups:
    # by the name of a group: the unacknowledged messages that each member may hold, from 1 to 65535
    # takes a block of keys with texts; default: about two seconds of each member's work
    #windows:
    # attempts after which a job that keeps coming back from members is a dead letter; at least 3, or 0 for no
    # limit
    # takes a whole number from 0 to 65535
    #max-attempts: 20
    # max-attempts of groups by their names, where it differs
    # takes a block of keys with texts; default: none
    #attempts:
    # a member that has held a job for this long without acknowledging it is disconnected; 0 = never
    # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 0 to 2592000 seconds
    #ack-timeout: 30m
    # ack-timeout of groups by their names, where it differs
    # takes a block of keys with texts; default: none
    #ack-timeouts:
    #declared:
        # name of a group that stores its QoS 1 and 2 messages even without members
        # takes a text; default: none
      #- group:
        # topic filter of that group, as its members write it behind $share/NAME/
        # takes a text; default: none
        #filter:
        # tenant of the group's members
        # takes a text; default: the clients without a tenant
        #tenant:
        # what happens to a message while the group's queue is full
        # takes drop-oldest, drop-new, reject/refuse, disconnect; default: mqtt.limits.queue-full if that is
        # written, or else reject
        #queue-full:
  limits:
    # maximum open connections, including those before CONNECT; 0 = only the limit of open files; the same as
    # maximum-clients
    # takes a whole number; default: the limit of open files less 512 or more; half of that with a QUIC
    # listener
    #connections:
    # maximum open connections per IPv4 address or IPv6 /64; 0 = no limit
    # takes a whole number
    #connections-per-ip: 0
    # CONNECT packets per second, with a burst of the same size; 0 = no limit
    # takes a whole number
    #connect-rate: 0
    # time from accept to the end of CONNECT; a client that makes progress gets up to six times as much
    # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 3600 seconds
    #connect-timeout: 10s
    # messages queued per session; 0 = no limit
    # takes a whole number; default: 100000, and no limit for a stored session or an output
    #queue-messages:
    # bytes queued per session; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes; default: 64MiB; a stored queue is bounded
    # only by queued-bytes
    #queue-bytes:
    # bytes in the queues of all stored sessions of a node; outputs divide half of it, and at it queue-full
    # applies to the longest other queues; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes; default: up to half of the disk space
    # that the broker can use, divided by cluster.replicas; with redis, memory-max; it can rise later
    #queued-bytes:
    # what happens to a message for a full queue
    # takes drop-oldest, drop-new, reject/refuse, disconnect; default: drop-oldest, and reject for an output
    #queue-full:
    # bytes waiting for a slow reader, beyond which QoS 0 is shed; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes; default: 1MiB, and more for a reader that
    # makes progress
    #out-buffer:
    # publishes per client and second, with a burst of the same size; a faster client is slowed down; 0 = no
    # limit
    # takes a whole number
    #publish-rate: 0
    # subscriptions per client; 0 = no limit
    # takes a whole number
    #subscriptions: 0
    # maximum levels of a topic or filter; 0 = no limit, which lets a client keep a shard busy
    # takes a whole number from 0 to 65535
    #topic-levels: 128
    # retained messages; 0 = no limit
    # takes a whole number
    #retained-messages: 0
    # bytes of retained messages; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes
    #retained-bytes: 0
    # bytes of topic aliases per connection and direction; an alias counts as its topic plus 64; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes
    #alias-bytes: 64KiB
    # memory for sessions, messages and connections; near it, queues that are not stored count as full,
    # stalled connections are closed and new clients are refused; retained messages may use half of it, small
    # ones three quarters; 0 = no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes; default: half of the machine's or the
    # cgroup's memory
    #memory-max:
    # maximum size of the stored data; beyond it, messages and sessions that need the store are refused; 0 =
    # no limit
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes
    #store-bytes: 0
    # longest time to disconnect clients at SIGTERM; in a cluster also the time that they have to reconnect
    # before their wills are sent
    # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 86400 seconds
    #drain-timeout: 30s
  options:
    # accepted and unused (buffers are lent to busy connections only and grow as needed): a hint in bytes; 0 =
    # as needed
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1073741824 bytes
    #client-write-buffer-size: 0
    # accepted and unused (buffers are lent to busy connections only and grow as needed): a hint in bytes; 0 =
    # as needed
    # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1073741824 bytes
    #client-read-buffer-size: 0
    # time between two updates of $SYS
    # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 86400 seconds
    #sys-topic-resend-interval: 10s
    # whether $SYS has mosquitto's topics too, and its forms where both have a topic
    # takes true or false
    #mosquitto-sys-topics: false
    # what a client gets if several of its subscriptions with identifiers match; auto = copy-per-identifier
    # for the client ids that Node-RED generates, and one-copy for all others
    # takes auto, one-copy, copy-per-identifier
    #overlapping-subscriptions: auto
    # whether each Sparkplug NBIRTH and DBIRTH is retained below $sparkplug/certificates/
    # takes true or false
    #sparkplug-aware: false
    # accepted and unused (a server has no inline client): an embedder's client in the process
    # takes true or false
    #inline-client: false
    capabilities:
      # longest time that a message is kept; 0 = unlimited; shortens retained messages only when named
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 0 to 4294967295 seconds
      #maximum-message-expiry-interval: 0
      # longest time that a session outlives its connection; 4294967295 = for ever
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 0 to 4294967295 seconds
      #maximum-session-expiry-interval: 4294967295
      # messages waiting to be written per connection, beyond which QoS 0 is shed; 0 = no limit
      # takes a whole number from 0 to 4294967295; default: 8192, and more for a reader that makes progress
      #maximum-client-writes-pending:
      # largest packet accepted; 0 = the protocol limit
      # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 268435460 bytes; default:
      # 16MiB, at most a quarter of memory-max, and 1MiB before login
      #maximum-packet-size:
      # QoS 1 and 2 publishes that a client may have unacknowledged
      # takes a whole number from 1 to 65535
      #receive-maximum: 1024
      # highest topic alias of a client, as far as alias-bytes has 320 bytes for each; 0 = no aliases in
      # either direction
      # takes a whole number from 0 to 65535
      #topic-alias-maximum: 65535
      # highest QoS that clients may publish with
      # takes a whole number from 0 to 2
      #maximum-qos: 2
      # whether messages can be retained
      # takes true or false
      #retain-available: true
      # whether filters may have wildcards
      # takes true or false
      #wildcard-sub-available: true
      # whether subscription identifiers work
      # takes true or false
      #sub-id-available: true
      # whether shared subscriptions work
      # takes true or false
      #shared-sub-available: true
      # oldest protocol level accepted: 3 is MQTT 3.1, 4 is 3.1.1, 5 is 5.0
      # takes a whole number from 3 to 5
      #minimum-protocol-version: 3
      # the same as mqtt.limits.connections
      # takes a whole number; default: mqtt.limits.connections
      #maximum-clients:
      # unacknowledged QoS 1 and 2 messages sent to one client, if the client's Receive Maximum is not lower
      # takes a whole number from 1 to 65535
      #maximum-inflight: 8192
      # longest keep-alive of an MQTT 5.0 client, in seconds; MQTT 3 clients keep their own; 0 = no limit
      # takes a whole number from 0 to 65535
      #maximum-keepalive: 0
      compatibilities:
        # answer unspecified error instead of not authorized
        # takes true or false
        #obscure-not-authorized: false
        # accepted and unused (the broker closes its side and waits two seconds for the client's): leave it to
        # the client to close after a DISCONNECT was sent
        # takes true or false
        #passive-client-disconnect: false
        # accepted and unused (there is no response information to return): send response information and
        # reason strings even if the client did not ask
        # takes true or false
        #always-return-response: false
        # restore the counters of $SYS and of the statistics from the store after a restart
        # takes true or false
        #restore-sys-info-restart: false
        # accepted and unused (acknowledgements never carry the properties of their packet): do not copy user
        # properties of a packet to its acknowledgement
        # takes true or false
        #no-inherited-properties-on-ack: false

#cluster:
  # name of this node, unique in the cluster
  # takes a text; flag --node-name; default: the host name
  #node-name:
  # gossip and links to peers listen here
  # takes an IP address, or a host name that resolves to one; flag --bind-ip
  #bind-addr: 127.0.0.1
  # port of gossip, TCP and UDP
  # takes a whole number from 1 to 65535; flag --gossip-port
  #bind-port: 7946
  # address at which the other nodes reach this node
  # takes an IP address, or a host name that resolves to one; flag --advertise-ip; default: cluster.bind-addr
  #advertise-addr:
  # gossip port at which the other nodes reach this node
  # takes a whole number from 1 to 65535; default: cluster.bind-port
  #advertise-port:
  # accepted and unused (raft goes over the links between nodes): comqtt's port of raft
  # takes a whole number from 1 to 65535; flag --raft-port
  #raft-port: 8946
  # UDP port of the QUIC links between nodes
  # takes a whole number from 1 to 65535; flag --peer-port; default: cluster.bind-port + 10000
  #peer-port:
  # seeds: HOST:GOSSIP-PORT of other nodes; a seed without a port has this node's gossip port
  # takes a list of HOST:PORT; flag --members; default: none
  #members:
  # directory of raft's log and snapshots
  # takes a path; flag --raft-dir; default: data/<node name>/raft
  #raft-dir:
  # first node of a new cluster; force founds one even where seeds answer
  # takes false/0/no/off, true/1/yes/on, force; flag --raft-bootstrap
  #raft-bootstrap: false
  # raft-bootstrap founds a cluster only when more than half of this node and its seeds have none; list every
  # node in members
  # takes true or false; flag --bootstrap-majority
  #bootstrap-majority: true
  # a node with an empty raft-dir removes a dead member of its own name and joins in its place; it waits until
  # that member's store is adopted from its copies, and gives up a store without any
  # takes true or false; flag --replace-dead
  #replace-dead: false
  # 1 or 3: how many nodes have a copy of each node's redb or fjall store; the leader's value applies
  # takes a whole number from 1 to 3; flag --replicas; default: the cluster's present value: 3 if it is new, 1
  # after an upgrade
  #replicas:
  # the rack or availability zone of this node; the copies of a store go to different zones
  # takes a text; flag --zone; default: none
  #zone:
  # file with the names of the nodes that the cluster is meant to have, one per line, read again while the
  # node runs; a stopping node hands over all its sessions, and is removed once the file no longer names it; a
  # removed node that the file names joins again as a new member
  # takes a path; flag --roster-file; default: none
  #roster-file:
  # accepted and unused (Raft events appear in the broker's own log): how much comqtt's raft logs
  # takes -4 debug, 0 info, 4 warn, 8 error, or debug, info, warn, error, off; flag --raft-log-level
  #raft-log-level: warn
  # file with the shared secret, several lines for rotation; without it nodes link on loopback only
  # takes a path; flag --cluster-secret-file; default: none
  #secret-file:
  # address at which clients reach this node; other nodes send it to the MQTT 5.0 clients that they redirect
  # takes HOST:PORT; flag --server-reference; default: none
  #server-reference:
  # time for which a node that drains or stops fails /readyz and still admits clients, so that a load balancer
  # can notice; at a stop it takes at most half of drain-timeout; set it equally on every node
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 0 to 3600 seconds; flag
  # --drain-delay
  #drain-delay: 3s
  # time after which a silent node is declared dead, unless its clients go elsewhere sooner; at least three
  # leases; the founder's value applies to the whole cluster
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 31536000 seconds
  #dead-node-timeout: 10s
  # time after which a dead node is removed from the cluster; the leader's value applies, so set it equally on
  # every node
  # takes never, a duration like 10s, 5m, 2h or 1d, or a number of seconds
  #node-forget-timeout: never
  # time for which a node may trust its copy of the cluster state; the founder's value applies to the whole
  # cluster
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 60 seconds
  #lease: 2s
  # time that a node has to answer the raft leader; the default suits round trips up to 200 ms; a dead leader
  # is replaced after 4 to 7 times this; set it equally on every node
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of milliseconds, from 100 to 2000 milliseconds
  #raft-timeout: 250ms
  # time after which a node that is cut off closes connections of persistent sessions
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 3600 seconds
  #fence-timeout: 10s
  # time after which a peer that acknowledges nothing counts as down; the longest wait of a publisher for it,
  # as with a retained message
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 3600 seconds
  #link-stall: 3s
  # time after which the client of an unreachable holder gets a new session, unless the holder's store can be
  # adopted from its copies; the leader's value applies, so set it equally on every node
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 86400 seconds
  #holder-timeout: 30s
  # bytes kept for each peer that is down
  # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 1048576 to 18446744073709551615 bytes
  #outbox-bytes: 1GiB
  # what happens to messages for a full outbox
  # takes refuse, drop-oldest
  #outbox-full: refuse
  # what a node that is cut off does with QoS 1 and 2 publishes: hold delays them, accept acknowledges them
  # although other nodes may miss them
  # takes hold, accept
  #minority-publish: hold
  # whether a node that is cut off opens its listeners at start
  # takes true or false
  #minority-start: false
  # largest will that is replicated to every node
  # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1048576 bytes
  #will-row-max: 16KiB
  # gossip packets waiting to be handled; more are dropped
  # takes a whole number from 1 to 1048576
  #queue-depth: 1024
  # labels of this node, shown in /cluster/ms; at most 400 bytes, counting 4 more per label
  # takes a block of keys with texts; default: none
  #tags:
  # keys or blocks that are meant to differ between nodes, such as mqtt.listeners or sinks.archive, and so are
  # no problem in the Overview
  # takes a list of texts; default: none
  #may-differ:
  # accepted and unused (nodes find each other by memberlist): how nodes find each other
  # takes memberlist/0/1/2/3/serf/mdns
  #discovery-way: memberlist
  # accepted and unused (raft is openraft): which raft
  # takes openraft/0/1
  #raft-impl: openraft
  # accepted and unused (links between nodes are QUIC): comqtt's links between nodes
  # takes true or false; flag --grpc-enable
  #grpc-enable: false
  # read as cluster.peer-port
  # takes a whole number from 1 to 65535; flag --grpc-port; default: cluster.peer-port
  #grpc-port:
  # accepted and unused (there is no such pool): comqtt's pool for messages from peers
  # takes a whole number
  #inbound-pool-size: 0
  # accepted and unused (there is no such pool): comqtt's pool for messages to peers
  # takes a whole number
  #outbound-pool-size: 0
  # accepted and unused (there is no such pool): comqtt's mode of these pools
  # takes true or false
  #inout-pool-nonblocking: false
  # accepted and unused (members are kept in cluster.raft-dir): comqtt's directory for the list of members
  # takes a path; flag --nodes-file-dir; default: none
  #nodes-file-dir:
  # accepted and unused (nodes query each other over their links): comqtt's port for the HTTP interface of its
  # peers
  # takes a whole number from 1 to 65535; default: none
  #http-port:
  # accepted and unused (nodes find each other through cluster.members): comqtt's registry of nodes in Redis
  # takes a block of keys with texts; default: none
  #dynamic-membership:
  #tls:
    # PEM file with the CA of all nodes' certificates; links then authenticate with certificates, while gossip
    # still needs the secret
    # takes a path; default: none
    #ca-cert:
    # PEM file with this node's certificate chain, valid as server and client for cluster.tls.name
    # takes a path; default: none
    #node-cert:
    # PEM file with this node's private key
    # takes a path; default: none
    #node-key:
    # DNS name that every node's certificate has
    # takes a text
    #name: corqtt

events:
  # publish connects and disconnects below $SYS/brokers/NODE/clients/
  # takes true or false; flag --event-topics
  #topics: false
  # directory of a single broker's record of reported connections, and of the events and dead letters of a
  # release before 0.7.0
  # takes a path; default: <storage-path>/events
  #path:
  # room on a node for the dead letters of sources without a share, such as groups that are not declared; at
  # most a sixteenth of queued-bytes
  # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1125899906842624 bytes
  #dead-letter-bytes: 256MiB
  #webhooks:
      # name of the webhook in the API, the metrics and the log, and of its queue
      # takes a text; default: none
    #- name:
      # where the events are posted
      # takes a URL that begins with http:// or https://; default: none
      #url:
      # HTTP proxy that the requests go through, as http://[USER:PASSWORD@]HOST:PORT
      # takes a URL that begins with http:// or https://; default: none
      #proxy:
      # the events that are sent; there are also session.subscribed, session.unsubscribed and message.publish
      # takes a list of texts
      #events: client.connected, client.disconnected
      # tenant whose events are sent; * sends those of all clients
      # takes a text; default: the clients without a tenant
      #tenant:
      # the topics of message.publish
      # takes a list of MQTT topic filters without $share; default: every topic
      #topics:
      # file with the secrets that sign each request, one per line: whsec_ and base64
      # takes a path; default: none
      #secret-file:
      # further headers of each request
      # takes a block of keys with texts; default: none
      #headers:
      # most events in one request; above 1, the body is a JSON array
      # takes a whole number from 1 to 10000
      #batch: 1
      # most requests at once; the events of one client never overlap
      # takes a whole number from 1 to 1024
      #concurrency: 100
      # time for one request, after which it is sent again
      # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 300 seconds
      #timeout: 10s
      #tls:
        # PEM file with the authorities of the receiver's certificate, or that certificate itself
        # takes a path; default: the system's authorities
        #ca-cert:
        # PEM file with the certificate that the broker shows
        # takes a path; default: none
        #client-cert:
        # PEM file with the key of client-cert
        # takes a path; default: none
        #client-key:
      #buffer:
        # events that wait without a store
        # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1125899906842624 bytes
        #memory-bytes: 64MiB
        # events that wait in the store, if that is less than the share; 0 = memory only
        # takes a size like 512KiB, 64MiB or 1GiB, or a number of bytes, from 0 to 1125899906842624 bytes;
        # default: its share of queued-bytes
        #disk-bytes:
        # where a release before 0.7.0 has left its buffer
        # takes a path; default: <events.path>/webhooks/<name>
        #path:
        # what a full queue does; refuse turns QoS 1 and 2 publishes down, and drops other new events
        # takes drop-oldest, refuse/reject
        #full: refuse

#sinks:
    # name of a sink, which writes messages to a database; sinks are added, changed and removed at SIGHUP
    # takes a text; default: none
  #- name:
    # topic filters of the messages that are written
    # takes a list of MQTT topic filters without $share; default: none
    #topics:
    # tenant whose messages are written; * writes those of all clients
    # takes a text; default: the clients without a tenant
    #tenant:
    # what happens to a message while the sink's queue is full
    # takes drop-oldest, drop-new, reject/refuse, disconnect; default: mqtt.limits.queue-full if that is
    # written, or else reject
    #queue-full:
    #only:
      # sources that a message must have to be written, such as payload.temperature
      # takes a list of texts; default: none
      #has:
      # for each source, the value or the list of values with which a message is written
      # takes a block of keys with texts; default: none
      #equals:
    # array that gives a row or point for each item, such as payload.values; or senml
    # takes a text; default: one row or point for each message
    #each:
    # for PostgreSQL: the source of each column, such as arrived, topic.2 or payload.value
    # takes a block of keys with texts; default: the default layout, which --check prints
    #columns:
    # for InfluxDB: the source of each tag
    # takes a block of keys with texts; default: topic and tenant
    #tags:
    # for InfluxDB: the source of each field
    # takes a block of keys with texts; default: every member of the payload
    #fields:
    # for InfluxDB: the object whose members all become fields, such as payload.data
    # takes a text; default: without fields, the payload or the item
    #fields-from:
    # for InfluxDB: the source of the name that the field value gets, such as topic.-1
    # takes a text; default: value
    #field-name:
    # for InfluxDB: the source of the timestamp
    # takes a text; default: arrived
    #time:
    # zone of the timestamps in payloads that have no offset, such as Europe/Berlin
    # takes a text
    #time-zone: UTC
    # time for one answer of the database, after which the sink reconnects
    # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of seconds, from 1 to 3600 seconds
    #timeout: 30s
    #postgresql:
      # the database, as postgresql://USER@HOST:PORT/DATABASE?sslmode=MODE
      # takes a text; default: none
      #url:
      # file with the password, read for each connection
      # takes a path; default: none
      #password-file:
      # the table, as TABLE or SCHEMA.TABLE
      # takes a text; default: <name>
      #table:
      # columns of a unique index; a row that repeats them is ignored, unless keep-last-by is set
      # takes a list of texts; default: none
      #unique:
      # column with a time; a row replaces the one with the same unique columns, unless that is later
      # takes a text; default: none
      #keep-last-by:
      # with keep-last-by: a column keeps its value if the message has none for it, or null
      # takes true or false
      #merge: false
    #influxdb:
      # the server, as https://HOST:8086
      # takes a URL that begins with http:// or https://; default: none
      #url:
      # measurement of the points: a name, or a source with a dot, such as topic.2
      # takes a text; default: <name>
      #measurement:
      # payloads are line protocol, which is checked and passed on
      # takes true or false
      #line-protocol: false
      # database; selects the write API of version 1
      # takes a text; default: none
      #database:
      # retention policy, in version 1
      # takes a text; default: the database's default
      #retention-policy:
      # user name, in version 1
      # takes a text; default: none
      #username:
      # file with that user's password, read for each connection
      # takes a path; default: none
      #password-file:
      # bucket; selects the write API of version 2
      # takes a text; default: none
      #bucket:
      # organisation of the bucket
      # takes a text; default: none
      #org:
      # file with an API token, read for each connection
      # takes a path; default: none
      #token-file:
    #tls:
      # PEM file with the authorities of the database's certificate; for PostgreSQL it makes verify-full the
      # default sslmode
      # takes a path; default: the system's authorities
      #ca-cert:
      # PEM file with the certificate that the sink shows
      # takes a path; default: none
      #client-cert:
      # PEM file with the key of client-cert
      # takes a path; default: none
      #client-key:

redis:
  options:
    # redis; named without storage-way it selects the redis store
    # takes HOST:PORT, redis://... or rediss://...; flag --redis; default: 127.0.0.1:6379, with storage-way
    # redis
    #addr:
    # user name for redis
    # takes a text; flag --redis-user; default: none
    #username:
    # password for redis
    # takes a text; flag --redis-pass; default: none
    #password:
    # number of the database in redis
    # takes a whole number from 0 to 65535; flag --redis-db
    #db: 0
  # start of every key in redis
  # takes a text
  #prefix: comqtt
  # replicas that have a message before it is acknowledged (WAIT)
  # takes a whole number from 0 to 255
  #replicas: 0
  sentinel:
    # name of the master that Sentinel monitors
    # takes a text; default: none
    #master-name:
    # Sentinels; named without storage-way they select the redis store
    # takes a list of HOST:PORT; default: none
    #addrs:
    # user name for the Sentinels
    # takes a text; default: none
    #username:
    # password for the Sentinels
    # takes a text; default: none
    #password:
  tls:
    # TLS to redis and its Sentinels; rediss:// and any file below imply it
    # takes true or false
    #enable: false
    # authorities of redis's certificate, in place of the system's
    # takes a path; default: none
    #ca-cert:
    # certificate that the broker shows to redis
    # takes a path; default: none
    #client-cert:
    # private key of that certificate
    # takes a path; default: none
    #client-key:

log:
  # whether anything is logged
  # takes true or false; flag --log-enable
  #enable: true
  # how much is logged; the flag takes comqtt's numbers 0 to 7, and so does this key beside info-file,
  # error-file, thirdparty-file or sampler, as in comqtt's older files
  # takes -4 debug, 0 info, 4 warn, 8 error, or debug, info, warn, error, off; flag --level
  #level: info
  # the form of a line
  # takes text/0, json/1; default: text, unless log.env says otherwise
  #format:
  # 0 selects text, 1 JSON, unless log.format says otherwise
  # takes text/0, json/1; flag --env; default: none
  #env:
  # where lines go
  # takes console/0, file/1, both/2; default: console, and both when a file is named
  #output:
  # file for every line
  # takes a path; flag --log-file; default: none
  #filename:
  # file for the lines below error
  # takes a path; flag --info-file; default: none
  #info-file:
  # file for errors
  # takes a path; flag --error-file; default: none
  #error-file:
  # size in MB at which a file is rotated
  # takes a whole number from 1 to 1048576
  #maxsize: 100
  # age in days at which a rotated file is removed; 0 = no limit
  # takes a duration like 500ms, 10s, 5m, 2h or 1d, or a number of days, from 0 to 36500 days
  #max-age: 30d
  # rotated files that are kept; 0 = all
  # takes a whole number from 0 to 10000
  #max-backups: 10
  # whether rotated files are compressed with gzip
  # takes true or false
  #compress: false
  # accepted and unused (the first line names the node): comqtt's node name in log lines
  # takes a text; default: none
  #node-name:
  # accepted and unused (lines carry no line numbers): comqtt's line numbers
  # takes true or false
  #caller: false
  # accepted and unused (times are UTC): comqtt's local time
  # takes true or false
  #localtime: false
  # accepted and unused (lines of libraries go where the others go): comqtt's file for libraries
  # takes a path; default: none
  #thirdparty-file:
  sampler:
    # accepted and unused (lines are not sampled): comqtt's sampling of lines
    # takes a whole number
    #burst: 0
    # accepted and unused (lines are not sampled): comqtt's sampling of lines
    # takes a whole number
    #period: 0

# whether the HTTP interface has a dashboard
# takes true or false
#dashboard-enable: true

dashboard:
  # file with the key that signs logins; without it the key is random and kept
  # takes a path; default: none
  #secret-file:
  # JSON file with the users; if not named, config/dashboard-users.json if it exists, else one below
  # storage-path
  # takes a path; default: none
  #users-file:
  # file with lasting tokens, as lines NAME:ROLE:SHA-256-HEX
  # takes a path; default: none
  #tokens-file:
  # whether callers on loopback always need a login; the Debian package may override it, see docs/install.md
  # takes true or false; default: loopback may read the metrics, statistics, settings and nodes
  #require-login:
  # whether callers on loopback may use most routes without a login, while MQTT is anonymous and on loopback
  # takes true or false; default: true if require-login is written as false
  #trust-loopback:
  # whether /metrics needs no login
  # takes true or false
  #public-metrics: false
  # Origins of web pages that may call the HTTP API (CORS)
  # takes a list of texts; default: none
  #allowed-origins:
  tls:
    # PEM file with the certificate chain; makes the interface HTTPS
    # takes a path; default: none
    #server-cert:
    # PEM file with the private key for HTTPS
    # takes a path; default: none
    #server-key:

# accepted and unused (there is no Go runtime to profile; use perf): Go's profiler
# takes true or false
#pprof-enable: false
