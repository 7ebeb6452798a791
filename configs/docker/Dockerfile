# The gateway's image, which `make image` builds. It has only the program and its licences: no configuration, no secret and no shell.
# "Run in a container" in docs/HOST.md says which mounts and capabilities it needs.
FROM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG LDFLAGS
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s $LDFLAGS" -o /sttcp ./cmd/sttcp
RUN configs/package/licenses.sh /doc

FROM scratch
COPY --from=build /sttcp /sttcp
COPY --from=build /doc /doc
ENTRYPOINT ["/sttcp"]
CMD ["run"]
