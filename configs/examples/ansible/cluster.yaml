# An Ansible playbook that installs a cluster on Debian hosts, and upgrades or reconfigures it node by node. Connections continue.
# Put your sttcp.yaml, the cluster's secret and an inventory beside a copy of this file:
#
#   (umask 077; head -c 32 /dev/urandom | base64 >cluster.key)    # once; `ansible-vault encrypt cluster.key` protects it
#   ansible-playbook -i inventory.ini cluster.yaml -e sttcp_package=sttcp_0.5.0-1_amd64.deb
#
# sttcp.yaml must have `cluster.secret_file: /etc/sttcp/cluster.key`. If it names certificates or keys, put them into the folder
# `certificates` beside the playbook. Each gateway gets them in /etc/sttcp/certificates; run the playbook again after a renewal.
#
# The playbook stops at the first node that fails. If a node is down, leave it out with `--limit 'sttcp:!g2'`, and run the playbook
# again when that node is back. To replace the secret or remove a node, see "Change a cluster" in CLUSTER.md.
- name: Find the active gateways
  hosts: sttcp
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Read the status
      ansible.builtin.command: sttcp status --json
      register: before
      changed_when: false
      failed_when: false # the node may be new or stopped

    - name: Group the nodes by what they do
      vars:
        status: "{{ before.stdout | default('{}', true) | from_json }}"
        holders: "{{ status.virtual_ips | default([]) | map(attribute='holder') | list }}"
      ansible.builtin.group_by:
        key: sttcp_{{ 'stopped' if not status else 'active' if inventory_hostname in holders else 'standby' }}
      changed_when: false

    - name: Note the nodes that take part
      ansible.builtin.group_by: {key: sttcp_included}
      changed_when: false

- name: Install or upgrade each node, and the active gateways last
  hosts: "{{ groups.sttcp_stopped | default([]) + groups.sttcp_standby | default([]) + groups.sttcp_active | default([]) }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  serial: 1
  tasks:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ sttcp_package }}", dest: /var/cache/sttcp.deb, mode: "0644"}

    - name: Install the package, which reloads a running node
      ansible.builtin.apt: {deb: /var/cache/sttcp.deb}

    - name: Give the node its name and role
      ansible.builtin.lineinfile:
        path: /etc/sttcp/sttcp.env
        regexp: ^{{ item.key }}=
        line: "{{ item.key }}={{ item.value }}"
        create: true
        mode: "0644"
      with_dict:
        STTCP_NODE_NAME: "{{ inventory_hostname }}"
        STTCP_NODE_ROLE: "{{ 'witness' if 'sttcp_witnesses' in group_names else 'gateway' }}"

    - name: Copy the secret, unless the node has one
      ansible.builtin.copy: {src: cluster.key, dest: /etc/sttcp/cluster.key, mode: "0600", force: false}
      diff: false

    - name: Copy the certificates and their keys
      ansible.builtin.copy: {src: certificates/, dest: /etc/sttcp/certificates, mode: "0600", directory_mode: "0700"}
      when: "'sttcp_gateways' in group_names and (playbook_dir + '/certificates') is directory"
      diff: false
      register: certificates

    - name: Check and copy the configuration
      ansible.builtin.copy:
        src: sttcp.yaml
        dest: /etc/sttcp/sttcp.yaml
        mode: "0600"
        validate: sh -c 'set -a; . /etc/sttcp/sttcp.env; sttcp check -c %s'
      register: configuration

    - name: Check that the installed version accepts the node's configuration and state
      ansible.builtin.shell: set -a; . /etc/sttcp/sttcp.env; sttcp check
      changed_when: false

    - name: Start or reload the node
      ansible.builtin.systemd:
        name: sttcp
        enabled: true
        state: "{{ 'reloaded' if configuration is changed or certificates is changed else 'started' }}"

    - name: Read the installed version
      ansible.builtin.command: sttcp version
      register: installed
      changed_when: false

    - when: "'sttcp_stopped' not in group_names" # the other nodes of a new cluster have yet to start
      block:
        - &await_cluster
          name: Wait until the node runs that version, and all gateways are in sync
          vars:
            status: "{{ after.stdout | default('{}', true) | from_json }}"
          ansible.builtin.command: sttcp status --json
          register: after
          until:
            - after.stdout != ''
            - status.version in installed.stdout.split()
            - status.nodes | selectattr('alive') | map(attribute='name') | list is superset(groups.sttcp_included)
            - status.virtual_ips | rejectattr('in_sync', 'superset', groups.sttcp_gateways | intersect(groups.sttcp_included)) | list == []
          retries: 60
          delay: 2
          changed_when: false

- name: Check the whole cluster
  hosts: sttcp
  become: true
  gather_facts: false
  tasks:
    - *await_cluster

    - name: Check that all nodes run the same configuration
      ansible.builtin.assert:
        that: (after.stdout | from_json).nodes | selectattr('alive') | rejectattr('config_matches') | list == []
        fail_msg: A reload has failed. Run `sttcp reload` on each node to see why.
        quiet: true
