# The controller and its broker. See docs/reference/docker.md.
name: vagus

services:
  vagus:
    build:
      context: ../..
      dockerfile: packaging/docker/Dockerfile
      args:
        - VAGUS_PLATFORM
    environment:
      VAGUS_ADDRESS: ${VAGUS_ADDRESS:?write the LAN or public address of this machine into .env, as in VAGUS_ADDRESS=192.168.1.10}
    # Published ports would bypass ufw, and Docker's proxy would hide the addresses by which vagus admits clients.
    network_mode: host
    volumes:
      - data:/data
    restart: unless-stopped
    stop_grace_period: 35s
    read_only: true
    tmpfs:
      - /run:mode=1777,exec
      - /tmp:mode=1777
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: local

volumes:
  data:
