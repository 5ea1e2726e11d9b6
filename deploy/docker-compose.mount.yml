# Extends docker-compose.yml with what the nodes need to mount the volume at /mnt. This is a separate file because a
# container does not start if the host lacks one of its devices.

x-mounted: &mounted
  devices: ["/dev/fuse:/dev/fuse:rw"]
  # mount(2) needs SYS_ADMIN. With SETPCAP, deploy/cluster exec takes both away from the user's programs.
  cap_add: [SYS_ADMIN, SETPCAP]
  # Docker's default profile forbids every mount.
  security_opt: ["apparmor:${GLOCKWORK_APPARMOR:-unconfined}"]
  environment:
    GLOCKWORK_MOUNT: /mnt
    # The containers have no loop devices, so syncfs could be reliable only if every change were flushed at once.
    GLOCKWORK_NOSYNCFS: "true"
  # fs-node must be process 1. The exit of an init would also kill the process that aborts a dead node's mount.
  init: false
  # For the user's programs.
  tmpfs: ["/tmp:size=256m,mode=1777"]

services:
  node1: *mounted
  node2: *mounted
  node3: *mounted
  node4: *mounted
