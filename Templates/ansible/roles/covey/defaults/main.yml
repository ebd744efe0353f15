# The binary from the tarball, on the controller. It is installed on the hosts, and runs the commands on the controller.
covey_binary: "{{ role_path }}/../../../covey"
# The inventory, on the controller. It is written once, with the play's hosts. After that, edit it like any other.
covey_inventory: "{{ playbook_dir }}/cluster.yaml"
covey_name: main
# The address at which clients and the other members reach the host.
covey_address: "{{ ansible_host | default(inventory_hostname) }}"
# Holds the CA keys. Keep it private.
covey_state_dir: "{{ covey_inventory | dirname }}/.covey"
# Whether a plan may remove members or stop the quorum.
covey_accept_losses: false
