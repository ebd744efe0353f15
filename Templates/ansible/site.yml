# ansible-playbook -i HOSTS site.yml. The settings are in roles/covey/defaults/main.yml.
- name: Run a Covey cluster
  hosts: covey
  gather_facts: false
  any_errors_fatal: true
  roles: [covey]
