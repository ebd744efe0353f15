- name: Refuse to create a cluster from some of its hosts
  ansible.builtin.assert:
    that: ansible_limit is not defined or covey_inventory is exists
    fail_msg: The first run creates the cluster from the hosts of the play. Run it without --limit.
    quiet: true
  run_once: true

- name: Create the directory for the binary
  ansible.builtin.file:
    path: /usr/local/lib/covey
    state: directory
    mode: "0755"
  become: true

- name: Copy the binary
  ansible.builtin.copy:
    src: "{{ covey_binary }}"
    dest: /usr/local/lib/covey/covey
    mode: "0755"
  become: true
  register: covey_copy

# In check mode a new binary is not there to be run, and the copy has already reported the change.
- name: Install the binary and its units
  ansible.builtin.command: /usr/local/lib/covey/covey agent install {{ '--dry-run' if ansible_check_mode else '' }}
  become: true
  check_mode: false
  when: not (ansible_check_mode and covey_copy is changed)
  register: covey_install
  changed_when: "'Nothing to do' not in covey_install.stdout"

- name: Determine the host's address
  ansible.builtin.set_fact:
    covey_resolved_address: "{{ covey_address }}"

- name: Create or change the cluster
  run_once: true
  delegate_to: localhost
  vars:
    # As a variable, because an ansible_become in the inventory outranks the keyword.
    ansible_become: false
    covey_first: "{{ hostvars[ansible_play_hosts_all[0]] }}"
    covey_apply: ["{{ covey_binary }}", apply, --file, "{{ covey_inventory }}", --state-dir, "{{ covey_state_dir }}"]
  block:
    - name: Draft the inventory
      ansible.builtin.command:
        argv: >-
          {{ [covey_binary, 'init', '--name', covey_name]
             + (['--user', covey_first.ansible_user] if 'ansible_user' in covey_first else [])
             + (['--port', covey_first.ansible_port | string] if 'ansible_port' in covey_first else [])
             + (['--key', covey_first.ansible_ssh_private_key_file] if 'ansible_ssh_private_key_file' in covey_first else [])
             + ansible_play_hosts_all | map('extract', hostvars, 'covey_resolved_address') | list }}
      check_mode: false
      changed_when: false
      when: covey_inventory is not exists
      register: covey_draft

    - name: Write the inventory
      ansible.builtin.copy:
        content: "{{ covey_draft.stdout }}\n"
        dest: "{{ covey_inventory }}"
        mode: "0644"
      when: covey_draft is not skipped

    - name: Read the inventory
      ansible.builtin.command:
        argv: ["{{ covey_binary }}", inventory, validate, "{{ covey_inventory }}", --output, json]
      check_mode: false
      changed_when: false
      when: covey_inventory is exists
      register: covey_listed

    - name: Check that it lists every host of the play
      vars:
        covey_missing: >-
          {{ ansible_play_hosts_all | map('extract', hostvars, 'covey_resolved_address')
             | difference((covey_listed.stdout | from_json).addresses) }}
      ansible.builtin.assert:
        that: covey_missing | length == 0
        fail_msg: "Add {{ covey_missing | join(', ') }} to spec.hosts in {{ covey_inventory }}, as a voter or a spare."
        quiet: true
      when: covey_listed is not skipped

    - name: Plan the changes
      ansible.builtin.command:
        argv: "{{ covey_apply + ['--dry-run', '--detailed-exitcode'] }}"
      check_mode: false
      when: covey_inventory is exists
      register: covey_plan
      changed_when: covey_plan.rc == 10
      # Covey refuses an incomplete installation, which check mode has not repaired.
      failed_when: >-
        covey_plan.rc not in [0, 10] and not (covey_plan.rc == 3 and ansible_check_mode
        and ansible_play_hosts | map('extract', hostvars, 'covey_install') | select('changed') | list | length > 0)

    - name: Apply them
      ansible.builtin.command:
        argv: "{{ covey_apply + (['--yes'] if covey_accept_losses else []) }}"
      when: covey_plan is changed
      register: covey_applied
      changed_when: true

    # The key of a new cluster's recovery kit is shown only this once.
    - name: Show what was done
      ansible.builtin.debug:
        var: covey_applied.stderr_lines
      when: covey_applied is changed
