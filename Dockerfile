# The image with all Node Mounts binaries. `--target root` builds the root image instead.
# docs/operations/install.md has the commands.
#
# Debian's and Ubuntu's Docker packages build without BuildKit, so use nothing that needs it, such as RUN --mount.
# BUILDPLATFORM and TARGETARCH are then empty, which means the engine's own architecture.

ARG GO_VERSION=1.26

# sandboxd is the runtime of agent-sandbox's SDK. That project releases no image of it.
FROM --platform=${BUILDPLATFORM:-linux} golang:${GO_VERSION}-bookworm AS sandboxd
ARG TARGETARCH
# go install puts a program for another architecture into a subdirectory.
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go install -ldflags '-s -w' sigs.k8s.io/agent-sandbox/packages/sandboxd/cmd/sandboxd@v1.0.13 && \
    mv "$(find /go/bin -name sandboxd)" /sandboxd

FROM --platform=${BUILDPLATFORM:-linux} golang:${GO_VERSION}-bookworm AS build
ENV CGO_ENABLED=0
WORKDIR /src
COPY go.mod go.sum ./
COPY runners/s3/go.mod runners/s3/go.sum runners/s3/
RUN go mod download && go -C runners/s3 mod download
COPY . .
ARG TARGETARCH
ARG VERSION=unknown
RUN export GOARCH="$TARGETARCH" && \
    go build -ldflags "-s -w -X github.com/datalayer/node-mounts/internal/cmdline.version=$VERSION" -o /out/ ./cmd/... && \
    go build -C runners/s3 -ldflags '-s -w' -o /out/node-mounts-s3 .
# This runs on the build platform, so it cannot use the binary in /out.
RUN go run ./cmd/node-mounts-sandbox root lay-out /layout && \
    install -m 0755 /out/node-mounts-sandbox /layout/.node-mounts/bin/

FROM scratch AS root
COPY --from=build /layout/ /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/.node-mounts/bin
ENV HOME=/root
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.description="Makes a mount the root filesystem of a container that is already running"
LABEL org.opencontainers.image.licenses="Apache-2.0"
LABEL org.opencontainers.image.revision="${REVISION}"
LABEL org.opencontainers.image.source="https://github.com/datalayer/node-mounts"
LABEL org.opencontainers.image.title="Node Mounts root image"
LABEL org.opencontainers.image.version="${VERSION}"
ENTRYPOINT ["node-mounts-sandbox", "root", "start", "--"]

# Mountpoint for Amazon S3 and its libfuse2, if MOUNT_S3_VERSION is set; otherwise /out
# is empty. A missing or wrong checksum fails the build.
FROM debian:bookworm-slim AS mount-s3
ARG MOUNT_S3_VERSION
ARG MOUNT_S3_SHA256_AMD64
ARG MOUNT_S3_SHA256_ARM64
COPY image/mount-s3 /tmp/image/
RUN /tmp/image/mount-s3 /out

FROM debian:bookworm-slim
COPY image /tmp/image
RUN /tmp/image/install && rm -r /tmp/image
COPY --from=sandboxd /sandboxd /usr/local/bin/
COPY --from=build /out/ /usr/local/bin/
# This one is last because it may copy nothing. Without BuildKit, a COPY after such a one fails (moby/moby#37965).
COPY --from=mount-s3 /out/ /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.description="Mounts storage into Kubernetes Pods that are already running"
LABEL org.opencontainers.image.licenses="Apache-2.0"
LABEL org.opencontainers.image.revision="${REVISION}"
LABEL org.opencontainers.image.source="https://github.com/datalayer/node-mounts"
LABEL org.opencontainers.image.title="Node Mounts"
LABEL org.opencontainers.image.version="${VERSION}"
ENTRYPOINT ["/usr/local/bin/node-mounts-agent"]
