package datapath

//go:generate go run github.com/cilium/ebpf/cmd/bpf2go -go-package datapath -target bpfel -no-global-types -cc clang -strip llvm-strip -type port_range -type pool -type spread -type shard_address -type slot_bits -type summary -type service -type globals -type counts -type prefix -type host_route -type flow_bucket -type traffic -type waits -type source_mode -type balance -type tier -type load_table -type limits -type ticket_registry -type offer -type token -type page_key -type page -type usage -type sender -type constant plane ../bpf/tc/plane.c -- -O2 -g -mcpu=v3 -Wall -Werror -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate go run sttcp/cmd/conngen plane_bpfel.o ../bpf ../../types/conn/generated.go
