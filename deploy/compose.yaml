# Three members and two clients on one machine, to try out:
#
#   raftfast secret deploy/cluster.secret      # the user 1000 must be able to read it
#   docker compose -f deploy/compose.yaml up --build
#   curl localhost:8001/readyz
#   docker compose -f deploy/compose.yaml exec app-1 raftfast status
#   docker compose -f deploy/compose.yaml up --detach --scale client=5      # scale the clients, never the members
x-environment: &environment
  RAFTFAST_PEERS: app-1:7000,app-2:7000,app-3:7000
  RAFTFAST_SECRET_FILE: /run/secrets/cluster

# There is no `image`, because services that build the same name at once may fail.
x-process: &process
  build: {context: .., dockerfile: deploy/Dockerfile}
  environment: *environment
  secrets: [cluster]
  restart: on-failure
  stop_grace_period: 60s

services:
  app-1: {<<: *process, volumes: ["data-1:/data"], ports: ["127.0.0.1:8001:8000"]}
  app-2: {<<: *process, volumes: ["data-2:/data"], ports: ["127.0.0.1:8002:8000"]}
  app-3: {<<: *process, volumes: ["data-3:/data"], ports: ["127.0.0.1:8003:8000"]}
  client:
    <<: *process
    environment:
      <<: *environment
      RAFTFAST_MODE: client
    ports: ["127.0.0.1::8000"] # a free port for each; `docker compose ps` shows them
    deploy: {replicas: 2}

secrets:
  cluster: {file: cluster.secret}

volumes:
  data-1:
  data-2:
  data-3:
