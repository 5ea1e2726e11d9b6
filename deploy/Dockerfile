# Builds the image of dlm-server, dlm and fs-node. This needs access to a registry for the base images:
#
#   docker build -f deploy/Dockerfile -t glockwork .
#
# docker compose up runs this build if the image is missing. deploy/image builds the image without a base image.

ARG GLOCKWORK_RUST_IMAGE
ARG GLOCKWORK_BASE_IMAGE

# The workspace without its code. This stays the same until a manifest changes, so the engine keeps the layer with the
# compiled dependencies. A cache mount would need BuildKit, which docker-compose 1.29 does not use.
FROM ${GLOCKWORK_RUST_IMAGE:-rust:1-bookworm} AS outline
WORKDIR /source
COPY . .
RUN mkdir /outline \
    && find . -name 'Cargo.*' -exec cp --parents {} /outline ';' \
    && find . -name lib.rs -exec install -D /dev/null /outline/{} ';' \
    && echo 'fn main() {}' >/empty.rs \
    && find . -regextype egrep -regex '.*/(main|build|(bin|benches|examples)/[^/]*)[.]rs' \
        -exec install -D /empty.rs /outline/{} ';'

FROM ${GLOCKWORK_RUST_IMAGE:-rust:1-bookworm} AS build
# Cargo's profile: dev builds in a third of the time, and runs slower.
ARG GLOCKWORK_PROFILE=release
ENV BUILD="cargo build --profile $GLOCKWORK_PROFILE --locked -p dlm-server -p dlm-client -p fs-node --bins"
WORKDIR /source
COPY --from=outline /outline .
RUN $BUILD
# The commit that --version prints; the build has no .git.
ARG GLOCKWORK_COMMIT
COPY . .
# Cargo compares modification times, and would otherwise keep the empty programs.
RUN find . -path ./target -prune -o -name '*.rs' -exec touch {} + \
    && $BUILD \
    && cd "target/$(echo "$GLOCKWORK_PROFILE" | sed 's/^dev$/debug/')" \
    && strip --strip-debug dlm-server dlm fs-node \
    && mkdir /programs && cp dlm-server dlm fs-node /programs

FROM ${GLOCKWORK_BASE_IMAGE:-debian:bookworm-slim}
# The lock servers run as this user, and their logs belong to it. The number is the same everywhere, so that a
# volume can be moved. A node and the container fencer are root: /dev/userfaultfd, /dev/fuse and the engine's
# socket belong to root.
RUN groupadd --gid 7170 glockwork \
    && useradd --uid 7170 --gid 7170 --no-create-home --home-dir / --shell /usr/sbin/nologin glockwork \
    && install -d -o 7170 -g 7170 -m 0750 /var/lib/glockwork \
    && install -d -m 0755 /volume
COPY --from=build /programs /usr/bin
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/glockwork/
CMD ["dlm", "--help"]
