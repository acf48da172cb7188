# Sets up a MooseNG cluster on Debian hosts in the groups masters, chunkservers and mounts. It can be run again at any time.
#
#   mooseng_package      the .deb file on the control machine
#   mooseng_disks        where a chunkserver's disks are mounted
#   mooseng_mount_point  where a host of the group mounts gets the filesystem; /mnt/moose by default

- name: Install MooseNG
  hosts: masters:chunkservers:mounts
  become: true
  # A new version restarts the daemons.
  serial: 1
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ mooseng_package }}"
        dest: /var/cache/mooseng.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/mooseng.deb

- name: Create the cluster
  hosts: masters[0]
  become: true
  tasks:
    - name: Look for a master
      ansible.builtin.command: systemctl is-enabled mooseng-backup.timer
      register: existing
      changed_when: false
      failed_when: false

    - name: Create the first master
      ansible.builtin.command: mooseng setup --new --json
      when: existing.rc != 0
      register: setup
      changed_when: (setup.stdout | from_json).changed
      # The output has tokens.
      no_log: "{{ setup.rc | default(0) == 0 }}"

- name: Join the cluster
  hosts: masters:chunkservers:mounts
  become: true
  # Masters join one at a time.
  serial: 1
  vars:
    roles_of_groups: {masters: master, chunkservers: chunkserver, mounts: mount}
    own_roles: "{{ group_names | select('in', roles_of_groups) | map('extract', roles_of_groups) }}"
  tasks:
    - name: Invite the host
      ansible.builtin.command: mooseng --no-wait invite {{ item }} --valid 10m
      loop: "{{ own_roles }}"
      delegate_to: "{{ groups['masters'][0] }}"
      register: invitations
      changed_when: false
      no_log: true

    - name: Set up its roles
      ansible.builtin.command:
        argv: >-
          {{ ['mooseng', 'setup', '--json', '--join-file', '-']
             + (['--disk'] + mooseng_disks if 'chunkserver' in own_roles else [])
             + (['--mount', mooseng_mount_point | default('/mnt/moose')] if 'mount' in own_roles else []) }}
        stdin: "{{ invitations.results | map(attribute='stdout') | join(' ') }}"
      register: setup
      changed_when: setup.rc == 0 and (setup.stdout | from_json).changed
