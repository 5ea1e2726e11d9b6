# Extends docker-compose.yml with /dev/userfaultfd, which fs-node exec needs and workloads use if available. This is a
# separate file because a container does not start if the host lacks one of its devices.

x-faulting: &faulting
  devices: ["/dev/userfaultfd:/dev/userfaultfd:rw"]

services:
  node1: *faulting
  node2: *faulting
  node3: *faulting
  node4: *faulting
