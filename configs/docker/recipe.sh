# Tests the image with the commands of "Run in a container" in docs/HOST.md. demo.sh includes this file, and calls
# check_recipe. The gateway uses the network of the engine's host, and the servers of docker-compose.yml.

recipe=$(sed -n '/^docker run /,/[^\\]$/p' docs/HOST.md)
capabilities=$(grep -oP -- '--cap-add \K\w+' <<<"$recipe")
worker_capabilities='SETUID|SETGID|KILL'
address=10.9.0.101

# start_gateway runs the recipe's command without the capabilities that match a pattern.
start_gateway() { # [PATTERN]
	local command
	command=$(sed -E "s/--cap-add (${1-NONE}) //g" <<<"$recipe")
	if [[ $(docker version --format '{{.Server.Version}}') == 20.* ]]; then
		command=$(for_old_engine "$command")
	fi
	eval "$command" >/dev/null
}

# Docker 20.10 does not know BPF and PERFMON, but runc does. So for_old_engine prints a command that asks for SYS_ADMIN, and
# writes a wrapper of runc that replaces SYS_ADMIN by what the original command has asked for.
for_old_engine() { # COMMAND
	local wanted
	wanted=$(grep -owE 'BPF|PERFMON' <<<"$1" | sed 's/.*/"CAP_&"/' | paste -sd,)
	install /dev/stdin /run/runc-wrapper <<-END
		#!/bin/sh
		case " \$* " in *" create "*) sed -i 's/"CAP_SYS_ADMIN"/$wanted/g' config.json; esac
		exec runc "\$@"
	END
	sed -E 's/BPF|PERFMON/SYS_ADMIN/g; s/^docker run/& --runtime wrapper/' <<<"$1"
}

# write_config writes a configuration with one service. Its clients get the server s1 while that server is up.
write_config() { # KEYS
	cat >/etc/sttcp/sttcp.yaml <<-END
		node: {name: g1}
		virtual_ips:
		  - name: front
		    addresses: [{address: $address/24, interface: $(ip -br address show to 10.9.0.254 | cut -d' ' -f1)}]
		    services:
		      - {name: web, protocol: http, $1,
		         servers: [{name: s1, address: 10.9.0.11, port: 80}, {name: s2, address: 10.9.0.12, port: 80, backup: true}]}
	END
}

servers_are_up() { [[ $(docker exec sttcp /sttcp status) == *'2/2 up'* ]]; }
has_restarted() { (($(docker inspect --format '{{.RestartCount}}' sttcp) > 0)); }

check_contents() {
	local files
	mkdir /run/image
	docker save sttcp | tar -xC /run/image
	files=$(grep -oP '"Layers":\[\K[^]]*' /run/image/manifest.json | tr , '\n' | xargs -I{} tar -tf /run/image/{})
	[[ $(grep -v ^doc/ <<<"$files") == sttcp ]] || fail "the image has other files than the program and its licences: $files"
	[[ $files == *doc/copyright* && $files == *doc/licenses/plane/LICENSE* ]] || fail "the image lacks a licence: $files"
}

# check_serves starts a gateway without some capabilities. A download must survive a reload and a command.
check_serves() { # PATTERN URL COMMAND...
	local pid has download
	start_gateway "$1"
	wait_for "gateway with two servers" servers_are_up
	pid=$(docker inspect --format '{{.State.Pid}}' sttcp)
	has=$(getpcaps "$pid" | grep -oP 'cap_\K\w+' | sort | xargs)
	[[ ${has^^} == "$(grep -vxE "$1" <<<"$capabilities" | sort | xargs)" ]] || fail "the gateway has the capabilities $has"

	rm -f /run/download
	docker run --rm --log-driver none --network sttcp_lan curlimages/curl curl -fsSk -m 60 "$2" >/run/download &
	download=$!
	wait_for "download" test -s /run/download
	docker exec sttcp /sttcp reload
	! cmp -s /run/download /run/big || fail "the download has ended before the fault"
	"${@:3}"
	wait $download && cmp /run/download /run/big || fail "the download of $2 was broken"

	docker stop sttcp >/dev/null
	[[ $(docker wait sttcp) == 0 && -z $(ip address show to $address) ]] || fail "the gateway has not stopped cleanly"
	docker rm sttcp >/dev/null
	echo "with only ${has^^}: the download of $2 has survived ${*:3}"
}

# replace_container is the recipe's upgrade.
replace_container() {
	docker rm --force sttcp >/dev/null
	start_gateway "$worker_capabilities"
	wait_for "new gateway with two servers" servers_are_up
}

check_refuses() { # CAPABILITY
	local error
	start_gateway "$1"
	wait_for "exit of the gateway without $1" has_restarted
	error=$(docker logs sttcp 2>&1 | grep -E "(lacks|needs) [^:]*CAP_$1" | tail -1) || fail "no error names $1"
	docker rm --force sttcp >/dev/null
	echo "without $1: $error"
}

check_recipe() {
	local capability
	check_contents
	mkdir -p /etc/sttcp
	mount -t tmpfs -o mode=700 tmpfs /etc/sttcp
	openssl req -x509 -newkey ed25519 -nodes -subj /CN=www -keyout /etc/sttcp/www.key -out /etc/sttcp/www.pem 2>/dev/null
	docker-compose up -d s1 s2
	seq 1 4000000 >/run/big

	write_config 'ports: [80]'
	check_serves "$worker_capabilities" http://$address/big replace_container
	write_config 'ports: [443], tls: {cert: /etc/sttcp/www.pem, key: /etc/sttcp/www.key}'
	check_serves NONE https://$address/big docker-compose kill s1
	for capability in $capabilities; do
		check_refuses "$capability"
	done
	docker-compose down -t 0
}
