# Three nodes on one machine, at 127.0.0.1:7379, 7380 and 7381.
#
#   export RINGWISE_PASSWORD=$(openssl rand -hex 16)
#   docker compose -f deploy/compose.yaml up --build --wait
#   docker compose -f deploy/compose.yaml run --rm ringwise status
#
# The nodes tell clients the published ports. If your clients are services of this network, drop --advertise-clients.
name: ringwise

x-image: &image
  image: ringwise:compose
  pull_policy: never
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [password]

x-node: &node
  <<: *image
  # on-failure would leave the nodes down after a reboot. This restarts after any exit, so a node that has left idles.
  restart: unless-stopped
  stop_grace_period: 2m
  ulimits: {nofile: 65536}
  environment:
    RINGWISE_SERVE_JOIN: n1:9379,n2:9379,n3:9379
    RINGWISE_SERVE_EXPECT: "3"
    RINGWISE_SERVE_IDLE_AT_END: "yes"
    RINGWISE_SERVE_PASSWORD_FILE: /run/secrets/password
  healthcheck:
    test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:8379/quorum', timeout=4)"]
    interval: 10s
    timeout: 5s
    start_period: 2m

services:
  n1:
    <<: *node
    # This builds the image for all services.
    build: {context: .., dockerfile: deploy/Containerfile}
    command: [serve, --name=n1, --advertise=n1, "--advertise-clients=127.0.0.1:7379"]
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:8379:8379", "127.0.0.1:10379:10379"]
    volumes: ["n1:/var/lib/ringwise"]
  n2:
    <<: *node
    command: [serve, --name=n2, --advertise=n2, "--advertise-clients=127.0.0.1:7380"]
    ports: ["127.0.0.1:7380:7379", "127.0.0.1:8380:8379", "127.0.0.1:10380:10379"]
    volumes: ["n2:/var/lib/ringwise"]
  n3:
    <<: *node
    command: [serve, --name=n3, --advertise=n3, "--advertise-clients=127.0.0.1:7381"]
    ports: ["127.0.0.1:7381:7379", "127.0.0.1:8381:8379", "127.0.0.1:10381:10379"]
    volumes: ["n3:/var/lib/ringwise"]
  # The command line, as a client on this machine.
  ringwise:
    <<: *image
    profiles: [commands]
    network_mode: host
    environment:
      RINGWISE_PASSWORD_FILE: /run/secrets/password

secrets:
  password: {environment: RINGWISE_PASSWORD}

volumes:
  n1:
  n2:
  n3:
