# SPDX-License-Identifier: Apache-2.0
# From the root of the repository:
#   docker build -f configs/docker/Dockerfile --build-arg COMMIT=$(git rev-parse --short=12 HEAD) -t corqtt:0.8.0 .

FROM rust:1.100-bookworm AS build
ARG COMMIT=""
ARG TARGETARCH
WORKDIR /src
COPY . .
# The links in /out/root are the paths of comqtt's image, for commands that name them.
RUN --mount=type=cache,id=corqtt-registry-$TARGETARCH,target=/usr/local/cargo/registry \
    --mount=type=cache,id=corqtt-target-$TARGETARCH,target=/src/target \
    CORQTT_BUILD_COMMIT="$COMMIT" cargo build --locked --profile dist --package corqtt --bin corqtt \
    && mkdir -p /out/empty /out/root/usr/share/doc/corqtt /out/root/etc/comqtt \
    && strip -o /out/corqtt target/dist/corqtt \
    && cp LICENSE /out/root/usr/share/doc/corqtt/ \
    && scripts/notices.py > /out/root/usr/share/doc/corqtt/THIRD-PARTY-NOTICES \
    && ln -s usr/bin/corqtt /out/root/comqtt \
    && ln -s usr/bin/corqtt /out/root/comqtt-cluster \
    && ln -s ../corqtt/examples /out/root/etc/comqtt/examples

FROM gcr.io/distroless/cc-debian12:nonroot
LABEL org.opencontainers.image.title="corqtt" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /out/root/ /
COPY --from=build /out/corqtt /usr/bin/corqtt
# A new volume takes its owner from the folder that it covers.
COPY --from=build --chown=1000:1000 /out/empty /data
COPY --from=build --chown=1000:1000 /out/empty /etc/corqtt/users
COPY configs/*.yml /etc/corqtt/examples/
COPY configs/auth /etc/corqtt/examples/auth
COPY configs/docker/corqtt.yml /etc/corqtt/corqtt.yml
# The only CORQTT_ variable: any other would override the same key in a settings file that the operator mounts.
ENV CORQTT_CONF=/etc/corqtt/corqtt.yml
# Where `corqtt ctl` saves its login.
ENV XDG_CONFIG_HOME=/data/.config
USER 1000:1000
# The broker's default paths begin with data/, so they are on the volume too.
WORKDIR /
VOLUME ["/data"]
EXPOSE 1883 1882 8080 7946 7946/udp 17946/udp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/usr/bin/corqtt", "health"]
ENTRYPOINT ["/usr/bin/corqtt"]
