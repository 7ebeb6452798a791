# The gateway's image, which `make image` builds. It has only the program: no configuration, no secret and no shell.
# "Run in a container" in docs/RECIPES.md says which mounts and capabilities it needs.
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG LDFLAGS
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-s $LDFLAGS" -o /sttcp ./cmd/sttcp

FROM scratch
COPY --from=build /sttcp /sttcp
ENTRYPOINT ["/sttcp"]
CMD ["run"]
