# The controller and its broker. See docs/reference/docker.md.
FROM debian:13-slim AS base
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates iproute2 mosquitto nano python3 runit tzdata \
 && rm -rf /var/lib/apt/lists/*

FROM base AS build
RUN apt-get update && apt-get install -y --no-install-recommends git python3-venv
# A further platform for nodes, as with scripts/set-up-controller --platform.
ARG VAGUS_PLATFORM
COPY . /source
WORKDIR /source/packaging
RUN --mount=type=cache,target=/cache \
    platforms=$(printf ' --platform %s' $(python3 -B release/controller_host.py platforms $VAGUS_PLATFORM)) \
 && release=$(python3 -B release/build_release.py --cache /cache --prune-cache --out /build $platforms) \
 && python3 "$release/install-release" --release "$release" --parts controller,oidc --activate \
 && mv "$release" /opt/vagus/offered \
 && cp -r docker/image /opt/vagus/docker && chmod -R 755 /opt/vagus/docker

FROM base
COPY --from=build /opt/vagus /opt/vagus
# vagus keeps its usual paths, so that a backup also restores without Docker. Setup's systemd units are not needed.
RUN useradd --uid 8118 --user-group --no-create-home --home-dir /tmp vagus-controller \
 && install -d -o vagus-controller -g vagus-controller -m 700 /data \
 && rm -rf /var/backups /etc/systemd/system /etc/apparmor.d \
 && ln -s /data/etc /etc/vagus && ln -s /data/backups /var/backups && ln -s /tmp /etc/systemd/system \
 && ln -s /data/controller /var/lib/vagus-controller && ln -s /data/broker /var/lib/vagus-broker
ENV PATH=/opt/vagus/docker/bin:/opt/vagus/current/bin:/usr/sbin:/usr/bin SVDIR=/run/services VAGUS_IN_DOCKER=1
USER 8118:8118
VOLUME /data
WORKDIR /data
HEALTHCHECK --start-period=2m --timeout=20s CMD ["check-health"]
CMD ["start"]
