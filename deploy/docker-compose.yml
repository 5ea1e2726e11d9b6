# Three lock servers, four filesystem nodes on one volume, and a container fencer. Start them with deploy/cluster, or
# with docker compose up in the repository's root, whose .env names this file. docker-compose 1.29 works too.
#
# Variables:
#   GLOCKWORK_CLUSTER   the name of the Compose project, and of its containers and network [glockwork]
#   GLOCKWORK_IMAGE     the image of all programs; if it is missing, Compose builds it [glockwork]
#   GLOCKWORK_PROFILE   cargo's profile for that build; release takes three times as long, and runs faster [dev]
#   GLOCKWORK_RUST_IMAGE, GLOCKWORK_BASE_IMAGE   base images for that build, instead of the Dockerfile's defaults
#   GLOCKWORK_NET       the first three octets of the addresses in the cluster's network [10.71.70]
#   GLOCKWORK_PUBLISH   the first three octets of the host addresses on which ports are published [127.71.70]
#   GLOCKWORK_VOLUME_SIZE, GLOCKWORK_JOURNALS   a new volume's size, and its number of journals (one per node) [1g, 8]
#   GLOCKWORK_POLICY    the nodes' initial policy for direct I/O [ordered]
#   GLOCKWORK_FENCE     what fencing does to a dead node's container: reboot or off [reboot]
#   GLOCKWORK_FAULTS    whether dlm fault may inject faults into servers and nodes [true]
#   GLOCKWORK_ENGINE_SOCKET   the container engine's socket, for the container fencer [/var/run/docker.sock]
#
# A member's network address and published address have the same last octet. Servers start at .11, and nodes at .21.
# Members advertise their network addresses, which are also reachable from the host.

x-member: &member
  image: ${GLOCKWORK_IMAGE:-glockwork}
  # An image with this name in a registry would not be ours.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 10s

x-health: &health
  interval: 2s
  timeout: 5s
  retries: 5
  start_period: 30s

# Only mkfs builds the image, or Compose v2 would build it for each service. docker-compose 1.29 ignores pull_policy,
# and pulls the image unless mkfs comes first.
x-after-build: &after-build
  depends_on:
    mkfs: { condition: service_started }

x-server: &server
  <<: [*member, *after-build]
  user: "7170:7170"
  environment:
    DLM_SERVER_LISTEN: 0.0.0.0:7170
    DLM_SERVER_HTTP_LISTEN: 0.0.0.0:7180
    DLM_SERVER_INSECURE: "true"
    DLM_SERVER_DATA: /var/lib/glockwork
    DLM_SERVER_PEER: "1=${GLOCKWORK_NET:-10.71.70}.11:7170,2=${GLOCKWORK_NET:-10.71.70}.12:7170,3=${GLOCKWORK_NET:-10.71.70}.13:7170"
    DLM_SERVER_FENCE_COMMAND: dlm fence call fence:7179
    DLM_SERVER_ALLOW_FAULTS: "${GLOCKWORK_FAULTS:-true}"
  healthcheck:
    <<: *health
    test: ["CMD", "dlm", "health", "127.0.0.1:7170"]

x-node: &node
  <<: *member
  # Root owns the volume and the devices. All of root's capabilities are dropped.
  user: "0:0"
  volumes: ["volume:/volume"]
  environment:
    GLOCKWORK_ENDPOINTS: "${GLOCKWORK_NET:-10.71.70}.11:7170,${GLOCKWORK_NET:-10.71.70}.12:7170,${GLOCKWORK_NET:-10.71.70}.13:7170"
    GLOCKWORK_VOLUME: /volume/volume
    GLOCKWORK_HOLD_RULE: "${GLOCKWORK_HOLD_RULE:-turns}"
    GLOCKWORK_NODE_LISTEN: 0.0.0.0:7190
    GLOCKWORK_NODE_HTTP_LISTEN: 0.0.0.0:7191
    GLOCKWORK_INSECURE: "true"
    GLOCKWORK_ALLOW_FAULTS: "${GLOCKWORK_FAULTS:-true}"
  healthcheck:
    <<: *health
    test: ["CMD", "dlm", "health", "127.0.0.1:7190"]
  depends_on:
    mkfs: { condition: service_completed_successfully }
    fence: { condition: service_healthy }
    dlm1: { condition: service_healthy }
    dlm2: { condition: service_healthy }
    dlm3: { condition: service_healthy }

services:
  dlm1:
    <<: *server
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-dlm1
    command: ["dlm-server", "--id", "1"]
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.server: "1"
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.11
    volumes: ["dlm1:/var/lib/glockwork"]
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.11:7170:7170"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.11:7180:7180"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.11" }, fencing: {} }

  dlm2:
    <<: *server
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-dlm2
    command: ["dlm-server", "--id", "2"]
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.server: "2"
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.12
    volumes: ["dlm2:/var/lib/glockwork"]
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.12:7170:7170"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.12:7180:7180"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.12" }, fencing: {} }

  dlm3:
    <<: *server
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-dlm3
    command: ["dlm-server", "--id", "3"]
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.server: "3"
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.13
    volumes: ["dlm3:/var/lib/glockwork"]
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.13:7170:7170"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.13:7180:7180"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.13" }, fencing: {} }

  # Stops and starts the containers of dead nodes. It alone has the engine's socket, and only servers reach it.
  fence:
    <<: [*member, *after-build]
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-fence
    user: "0:0"
    command: ["dlm", "fence", "agent", "--listen", "0.0.0.0:7179", "--insecure", "--others", "lease",
      "--action", "${GLOCKWORK_FENCE:-reboot}", "--cluster", "${GLOCKWORK_CLUSTER:-glockwork}"]
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    volumes: ["${GLOCKWORK_ENGINE_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock"]
    healthcheck:
      <<: *health
      test: ["CMD", "dlm", "health", "127.0.0.1:7179"]
    networks: { fencing: {} }

  # Creates the volume if it does not exist, and exits.
  mkfs:
    <<: *member
    build:
      context: ..
      dockerfile: deploy/Dockerfile
      args: [GLOCKWORK_RUST_IMAGE, GLOCKWORK_BASE_IMAGE, "GLOCKWORK_PROFILE=${GLOCKWORK_PROFILE:-dev}"]
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-mkfs
    user: "0:0"
    restart: "no"
    command: ["fs-node", "mkfs", "/volume/volume", "${GLOCKWORK_VOLUME_SIZE:-1g}", "-j", "${GLOCKWORK_JOURNALS:-8}",
      "-J", "32", "-t", "glockwork:glockwork", "--if-missing"]
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    volumes: ["volume:/volume"]
    network_mode: none

  node1:
    <<: *node
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-node1
    command: fs-node run --name node1 --advertise ${GLOCKWORK_NET:-10.71.70}.21:7190 --policy ${GLOCKWORK_POLICY:-ordered}
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.node: node1
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.21
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.21:7190:7190"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.21:7191:7191"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.21" } }

  node2:
    <<: *node
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-node2
    command: fs-node run --name node2 --advertise ${GLOCKWORK_NET:-10.71.70}.22:7190 --policy ${GLOCKWORK_POLICY:-ordered}
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.node: node2
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.22
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.22:7190:7190"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.22:7191:7191"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.22" } }

  node3:
    <<: *node
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-node3
    command: fs-node run --name node3 --advertise ${GLOCKWORK_NET:-10.71.70}.23:7190 --policy ${GLOCKWORK_POLICY:-ordered}
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.node: node3
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.23
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.23:7190:7190"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.23:7191:7191"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.23" } }

  node4:
    <<: *node
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-node4
    command: fs-node run --name node4 --advertise ${GLOCKWORK_NET:-10.71.70}.24:7190 --policy ${GLOCKWORK_POLICY:-ordered}
    labels:
      io.glockwork.cluster: ${GLOCKWORK_CLUSTER:-glockwork}
      io.glockwork.node: node4
      io.glockwork.address: ${GLOCKWORK_NET:-10.71.70}.24
    ports:
      - "${GLOCKWORK_PUBLISH:-127.71.70}.24:7190:7190"
      - "${GLOCKWORK_PUBLISH:-127.71.70}.24:7191:7191"
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.24" } }

  # Metrics and dashboards, for deploy/cluster up --watch. These images come from a registry.
  prometheus:
    image: ${GLOCKWORK_PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: [watch]
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-prometheus
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus",
      "--storage.tsdb.retention.time=7d"]
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["${GLOCKWORK_PUBLISH:-127.71.70}.8:9090:9090"]
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.8" } }

  grafana:
    image: ${GLOCKWORK_GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    profiles: [watch]
    container_name: ${GLOCKWORK_CLUSTER:-glockwork}-grafana
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/glockwork/dashboards/glockwork.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/glockwork/dashboards:ro
    ports: ["${GLOCKWORK_PUBLISH:-127.71.70}.7:3000:3000"]
    networks: { cluster: { ipv4_address: "${GLOCKWORK_NET:-10.71.70}.7" } }

networks:
  cluster:
    name: ${GLOCKWORK_CLUSTER:-glockwork}
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    ipam:
      config:
        # Dynamic addresses come from the upper half of the subnet.
        - subnet: ${GLOCKWORK_NET:-10.71.70}.0/24
          ip_range: ${GLOCKWORK_NET:-10.71.70}.128/25
  fencing:
    name: ${GLOCKWORK_CLUSTER:-glockwork}-fencing
    labels: { io.glockwork.cluster: "${GLOCKWORK_CLUSTER:-glockwork}" }
    internal: true

volumes:
  dlm1:
  dlm2:
  dlm3:
  volume:
  prometheus:
