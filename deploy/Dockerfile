# The image of the three programs, where base images can be had:
#
#   docker build -f deploy/Dockerfile -t glockwork .
#
# docker compose up does that if the image is missing. deploy/image makes the image without any base.

ARG GLOCKWORK_RUST_IMAGE
ARG GLOCKWORK_BASE_IMAGE

FROM ${GLOCKWORK_RUST_IMAGE:-rust:1-bookworm} AS build
# The commit that --version prints; the build has no .git.
ARG GLOCKWORK_COMMIT
WORKDIR /source
COPY . .
# Leaves out fs-node's feature demo: in the image, its demo and bench start the dlm-server beside it.
RUN cargo build --release --locked -p dlm-server -p dlm-client -p fs-node --bins \
    --no-default-features --features dlm-client/default,fs-node/laboratory \
    && strip --strip-debug target/release/dlm-server target/release/dlm target/release/fs-node

FROM ${GLOCKWORK_BASE_IMAGE:-debian:bookworm-slim}
# The lock servers run as this user, and their logs belong to it. The number is the same everywhere, so that a
# volume can be moved. A node and the container fencer are root: /dev/userfaultfd, /dev/fuse and the engine's
# socket belong to root.
RUN groupadd --gid 7170 glockwork \
    && useradd --uid 7170 --gid 7170 --no-create-home --home-dir / --shell /usr/sbin/nologin glockwork \
    && install -d -o 7170 -g 7170 -m 0750 /var/lib/glockwork \
    && install -d -m 0755 /volume
COPY --from=build /source/target/release/dlm-server /source/target/release/dlm /source/target/release/fs-node \
    /usr/bin/
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/glockwork/
CMD ["dlm", "--help"]
