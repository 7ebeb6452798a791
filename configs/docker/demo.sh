#!/bin/bash
# Builds the image, and tests it with recipe.sh. Then runs the commands that docker-compose.yml suggests: a rolling restart, and
# kills of servers and gateways. It checks the status pages, that the client gets every byte, and that the visitor keeps its
# connection. `make demo-docker` runs this script in new mount, network and process namespaces. The script starts a Docker engine
# there, which ends with them and leaves no files.
set -euo pipefail
cd "$(dirname "$0")/../.."
export COMPOSE_PROJECT_NAME=sttcp DOCKER_HOST=unix:///run/docker.sock
source configs/docker/recipe.sh

start_engine() {
	mount -t tmpfs tmpfs /run
	mkdir /run/{etc,work}
	mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
	mount -t bpf bpf /sys/fs/bpf
	umount -R /sys/fs/cgroup
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	ip link set lo up
	dockerd --data-root /run/data --add-runtime wrapper=/run/runc-wrapper >/run/dockerd.log 2>&1 &
	wait_for "Docker engine" docker info
}

# make_images makes substitutes for the public images from this host's Debian packages, because the namespace has no access to
# the Internet. The substitute for golang compiles nothing: it already has bin/sttcp where the Dockerfile expects the result.
make_images() {
	local packages
	packages=$(apt-cache depends --recurse --installed --no-{recommends,suggests,conflicts,breaks,replaces,enhances} \
		base-files dash coreutils sed nginx-light curl | grep '^[a-z]' | sort -u)
	# /bin, /lib and so on are links on this host, but directories in the image.
	dpkg -L $packages | grep '^/' | grep -vxE '/(\.|s?bin|lib(64)?)' | sort -u |
		tar -cP --no-recursion -T - /etc/passwd /etc/group | docker import - nginx:stable
	docker tag nginx:stable curlimages/curl
	mkdir /run/golang
	cp bin/sttcp /run/golang
	docker build -q -t golang:1.27 -f - /run/golang <<-END
		FROM nginx:stable
		RUN ln -s /bin/true /bin/go
		COPY sttcp /sttcp
	END
	make --no-print-directory image
}

wait_for() { # WHAT COMMAND...
	local end=$((SECONDS + 60))
	until "${@:2}" &>/dev/null; do
		((SECONDS < end)) || fail "no $1 after 60 s"
		sleep 0.2
	done
}

fail() {
	docker ps -aq | xargs -rn1 docker logs --tail 20 || true
	echo "FAIL: $*"
	exit 1
}

# protected succeeds if a download is in progress, and it and the visitor's connection would survive the loss of any container.
protected() { # GATEWAY
	local status
	status=$(docker-compose exec -T "$1" /sttcp status)
	[[ $status != *note:* && $status =~ web\ +1\ +1 && $status =~ shop\ +1\ +1 ]]
}

log_of() { docker logs "$(docker-compose ps -q "$1")" 2>&1; }
prints_more() { (($(log_of "$1" | wc -l) > $2)); } # CONTAINER LINES

# clients_continue waits until each client has got another response.
clients_continue() { # WHEN
	local client
	for client in client visitor; do
		wait_for "response for the $client $1" prints_more $client "$(log_of $client | wc -l)"
	done
}

check_pages() {
	local port
	for port in 9781 9782; do
		[[ $(curl -fsS "http://127.0.0.1:$port/") == *'<title>'* ]] || fail "port $port has no status page"
	done
}

rolling_restart() {
	local server
	for server in s1 s2; do
		docker-compose exec -T g1 /sttcp server drain $server --timeout 1m
		docker-compose restart $server
		docker-compose exec -T g1 /sttcp server ready $server
	done
	clients_continue "after the rolling restart"
}

kill_each() {
	local pair victim
	for pair in s1:g1 s2:g1 g1:g1 g2:g2; do # container to kill:gateway that is active before
		victim=${pair%:*}
		wait_for "protection" protected "${pair#*:}"
		docker-compose kill "$victim"
		clients_continue "without $victim"
		docker-compose start "$victim"
	done
}

check_clients() {
	local downloads visits
	downloads=$(log_of client) visits=$(log_of visitor)
	printf 'client:\n%s\nvisitor:\n%s\n' "$(uniq -c <<<"$downloads")" "$(uniq -c <<<"$visits")"
	[[ $downloads != *BROKEN* ]] || fail "a download was broken"
	[[ $(uniq <<<"$visits") =~ ^status\ 200\ at\ port\ [0-9]+$ ]] || fail "the visitor has not kept its connection"
}

start_engine
trap 'docker rm --force sttcp &>/dev/null; docker-compose down -t 0 -v; rmdir /sys/fs/cgroup/docker' EXIT
make_images
check_recipe
docker-compose up -d
wait_for "protection" protected g1
check_pages
rolling_restart
kill_each
check_clients
