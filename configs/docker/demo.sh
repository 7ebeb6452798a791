#!/bin/bash
# Starts the containers of docker-compose.yml, kills servers and gateways during downloads, and checks that
# the client gets every byte. `make demo-docker` runs this script in new mount, network and process
# namespaces. The script starts a Docker engine there, which ends with them and leaves no files.
set -euo pipefail
cd "$(dirname "$0")/../.."
export COMPOSE_PROJECT_NAME=sttcp DOCKER_HOST=unix:///run/docker.sock

start_engine() {
	mount -t tmpfs tmpfs /run
	mkdir /run/{etc,work}
	mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
	mount -t bpf bpf /sys/fs/bpf
	umount -R /sys/fs/cgroup
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	ip link set lo up
	dockerd --data-root /run/data >/run/dockerd.log 2>&1 &
	wait_for "Docker engine" docker info
}

# make_images makes the images from this host's Debian packages and bin/sttcp, because the namespace
# has no access to the Internet.
make_images() {
	local packages
	packages=$(apt-cache depends --recurse --installed --no-{recommends,suggests,conflicts,breaks,replaces,enhances} \
		base-files dash coreutils sed nginx-light curl | grep '^[a-z]' | sort -u)
	# /bin, /lib and so on are links on this host, but directories in the image.
	dpkg -L $packages | grep '^/' | grep -vxE '/(\.|s?bin|lib(64)?)' | sort -u |
		tar -cP --no-recursion -T - /etc/passwd /etc/group | docker import - nginx:stable
	docker tag nginx:stable curlimages/curl
	docker tag nginx:stable golang:1.26
	sed -e '/^RUN go mod/d' -e 's|^RUN CGO.*|COPY bin/sttcp /sttcp|' configs/docker/Dockerfile | docker build -q -t sttcp -f - .
}

wait_for() { # WHAT COMMAND...
	local end=$((SECONDS + 60))
	until "${@:2}" &>/dev/null; do
		((SECONDS < end)) || { echo "no $1 after 60 s"; docker-compose logs --tail 20; exit 1; }
		sleep 0.2
	done
}

# protected_download succeeds if a download is in progress that would survive the loss of any container.
protected_download() { # GATEWAY
	local status
	status=$(docker-compose exec -T "$1" /sttcp status)
	[[ $status != *note:* && $status =~ web\ +1\ +1 ]]
}

downloads() { docker-compose logs client | grep -c whole || true; }
one_more() { (($(downloads) > $1)); }

start_engine
trap 'docker-compose down -t 0 -v; rmdir /sys/fs/cgroup/docker' EXIT
make_images
docker-compose up -d
for kill in s1:g1 s2:g1 g1:g1 g2:g2; do # container to kill:gateway that is active before
	wait_for "protected download" protected_download "${kill#*:}"
	before=$(downloads)
	docker-compose kill "${kill%:*}"
	wait_for "download without ${kill%:*}" one_more "$before"
	docker-compose start "${kill%:*}"
done
docker-compose logs --no-color client
! docker-compose logs client | grep -q BROKEN
