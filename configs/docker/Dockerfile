# An image with the gateway's binary. Build it in the top folder of the repository:
#   docker build -f configs/docker/Dockerfile -t sttcp .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -o /sttcp ./cmd/sttcp
# The configuration file of the gateways in docker-compose.yml, and their secret. Never put a
# secret that you use elsewhere into an image.
WORKDIR /etc/sttcp
RUN cp /src/configs/docker/gateway.yaml sttcp.yaml \
 && head -c 32 /dev/urandom | base64 > cluster.key && chmod 600 cluster.key

FROM scratch
COPY --from=build /sttcp /sttcp
COPY --from=build /etc/sttcp /etc/sttcp
ENTRYPOINT ["/sttcp"]
CMD ["run"]
