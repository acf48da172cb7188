# Generated from the code by: MOOSENG_WRITE_DOCS=1 cargo test --lib reference::
groups:
  - name: mooseng
    rules:
      - alert: MooseNGEntryFailed
        expr: max without (instance) (mooseng_cluster_problems{check="entry_failed"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "A master cannot apply an entry of the log, and has stopped serving. `mooseng health` names the remedy." }
      - alert: MooseNGMasterCorrupt
        expr: max without (instance) (mooseng_cluster_problems{check="master_corrupt"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The tables of a master are corrupt, and not repaired yet. `mooseng health` names the remedy." }
      - alert: MooseNGMastersDisagree
        expr: max without (instance) (mooseng_cluster_problems{check="masters_disagree"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The tables of masters differ, and no majority agrees. `mooseng health` names the remedy." }
      - alert: MooseNGNoLeader
        expr: max without (instance) (mooseng_cluster_problems{check="no_leader"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "No master leads, so all mounts wait. `mooseng health` names the remedy." }
      - alert: MooseNGChunksUnreadable
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_unreadable"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "Chunks have too few replicas on servers that answer. `mooseng health` names the remedy." }
      - alert: MooseNGTooFewServers
        expr: max without (instance) (mooseng_cluster_problems{check="too_few_servers"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "Too few chunkservers serve for new files of the default class. `mooseng health` names the remedy." }
      - alert: MooseNGDisksFull
        expr: max without (instance) (mooseng_cluster_problems{check="disks_full"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The chunkservers have no room for new files of the default class. `mooseng health` names the remedy." }
      - alert: MooseNGMasterDiskFull
        expr: max without (instance) (mooseng_cluster_problems{check="master_disk_full"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The disk of a master is nearly full. `mooseng health` names the remedy." }
      - alert: MooseNGRestoring
        expr: max without (instance) (mooseng_cluster_problems{check="restoring"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The cluster is being restored from a backup, so mounts can only read. `mooseng health` names the remedy." }
      - alert: MooseNGMasterSilent
        expr: max without (instance) (mooseng_cluster_problems{check="master_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master does not answer. `mooseng health` names the remedy." }
      - alert: MooseNGMasterIsolated
        expr: max without (instance) (mooseng_cluster_problems{check="master_isolated"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Chunkservers or mounts reach other masters, but not this one. `mooseng health` names the remedy." }
      - alert: MooseNGMasterDropsPackets
        expr: max without (instance) (mooseng_cluster_problems{check="master_drops_packets"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Only small packets pass between a master and the others. `mooseng health` names the remedy." }
      - alert: MooseNGMasterDiskSlow
        expr: max without (instance) (mooseng_cluster_problems{check="master_disk_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master's disk syncs much more slowly than another's, or needs more than 150 ms. `mooseng health` names the remedy." }
      - alert: MooseNGMasterOutOfFiles
        expr: max without (instance) (mooseng_cluster_problems{check="master_out_of_files"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master has no file descriptor for a log segment. `mooseng health` names the remedy." }
      - alert: MooseNGMasterBehind
        expr: max without (instance) (mooseng_cluster_problems{check="master_behind"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master answers, but lacks much of the log. `mooseng health` names the remedy." }
      - alert: MooseNGMasterFar
        expr: max without (instance) (mooseng_cluster_problems{check="master_far"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A voter is too far from the leader for the configured times. `mooseng health` names the remedy." }
      - alert: MooseNGRegionSilent
        expr: max without (instance) (mooseng_cluster_problems{check="region_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers of a region are silent. `mooseng health` names the remedy." }
      - alert: MooseNGRackSilent
        expr: max without (instance) (mooseng_cluster_problems{check="rack_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers with another label, such as a rack, are silent. `mooseng health` names the remedy." }
      - alert: MooseNGServerSilent
        expr: max without (instance) (mooseng_cluster_problems{check="server_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver sends no heartbeats, and is not in maintenance. `mooseng health` names the remedy." }
      - alert: MooseNGServerDead
        expr: max without (instance) (mooseng_cluster_problems{check="server_dead"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver was declared dead, and is not removed. `mooseng health` names the remedy." }
      - alert: MooseNGClassTooWide
        expr: max without (instance) (mooseng_cluster_problems{check="class_too_wide"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Too few chunkservers serve for the layout of a class. `mooseng health` names the remedy." }
      - alert: MooseNGDiskFailed
        expr: max without (instance) (mooseng_cluster_problems{check="disk_failed"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk of a chunkserver has failed, is missing or does not answer. `mooseng health` names the remedy." }
      - alert: MooseNGDiskAiling
        expr: max without (instance) (mooseng_cluster_problems{check="disk_ailing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk still takes writes, but has damaged many replicas. `mooseng health` names the remedy." }
      - alert: MooseNGDiskSlow
        expr: max without (instance) (mooseng_cluster_problems{check="disk_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk has needed more than half a second for each of several probes. `mooseng health` names the remedy." }
      - alert: MooseNGDiskOutOfInodes
        expr: max without (instance) (mooseng_cluster_problems{check="disk_out_of_inodes"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The file system of a disk has no inodes left for new replicas. `mooseng health` names the remedy." }
      - alert: MooseNGServerFull
        expr: max without (instance) (mooseng_cluster_problems{check="server_full"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "No disk of a chunkserver has room for new replicas. `mooseng health` names the remedy." }
      - alert: MooseNGKindFull
        expr: max without (instance) (mooseng_cluster_problems{check="kind_full"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Too few chunkservers have room on the kind of disk that a class wants. `mooseng health` names the remedy." }
      - alert: MooseNGDrainStuck
        expr: max without (instance) (mooseng_cluster_problems{check="drain_stuck"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A drain finds no room for its replicas. `mooseng health` names the remedy." }
      - alert: MooseNGLabelLost
        expr: max without (instance) (mooseng_cluster_problems{check="label_lost"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver has restarted without a label that others still have. `mooseng health` names the remedy." }
      - alert: MooseNGServerSlow
        expr: max without (instance) (mooseng_cluster_problems{check="server_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver makes most writes take twice as long as the others do. `mooseng health` names the remedy." }
      - alert: MooseNGWrongClock
        expr: max without (instance) (mooseng_cluster_problems{check="wrong_clock"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The clock of a master or chunkserver is far from those of the others. `mooseng health` names the remedy." }
      - alert: MooseNGSpaceLow
        expr: max without (instance) (mooseng_cluster_problems{check="space_low"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Less than a tenth of the chunkservers' disks is free. `mooseng health` names the remedy." }
      - alert: MooseNGHistoryGivesWay
        expr: max without (instance) (mooseng_cluster_problems{check="history_gives_way"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Disks are so full that the trash and automatic snapshots are being deleted. `mooseng health` names the remedy." }
      - alert: MooseNGQuotaNearlyUsed
        expr: max without (instance) (mooseng_cluster_problems{check="quota_nearly_used"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A volume has used nine tenths of its quota. `mooseng health` names the remedy." }
      - alert: MooseNGOneRack
        expr: max without (instance) (mooseng_cluster_problems{check="one_rack"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers have the same label rack=. `mooseng health` names the remedy." }
      - alert: MooseNGLabelMisread
        expr: max without (instance) (mooseng_cluster_problems{check="label_misread"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A label counts otherwise than it was meant, or differs from another one only in case. `mooseng health` names the remedy." }
      - alert: MooseNGChunksUnderReplicated
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_under_replicated"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Readable chunks lack replicas. `mooseng health` names the remedy." }
      - alert: MooseNGChunksBelowPolicy
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_below_policy"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Chunks crowd a failure domain, or lie in the wrong region. `mooseng health` names the remedy." }
      - alert: MooseNGCopiesLate
        expr: max without (instance) (mooseng_cluster_problems{check="copies_late"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The copies in a region are behind by more than two minutes. `mooseng health` names the remedy." }
      - alert: MooseNGWritesLost
        expr: max without (instance) (mooseng_cluster_problems{check="writes_lost"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A mount has lost written bytes while no program could be told. `mooseng health` names the remedy." }
      - alert: MooseNGFilesRescued
        expr: max without (instance) (mooseng_cluster_problems{check="files_rescued"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A mount could not store files in their place, and rescues them to another directory. `mooseng health` names the remedy." }
      - alert: MooseNGBackupMissing
        expr: max without (instance) (mooseng_cluster_problems{check="backup_missing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The Helm chart runs the cluster, and no backup has been made. `mooseng health` names the remedy." }
      - alert: MooseNGBackupOld
        expr: max without (instance) (mooseng_cluster_problems{check="backup_old"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Freeing is delayed for backups, and the newest backup is older than that delay. `mooseng health` names the remedy." }
      - alert: MooseNGBackupLacksBytes
        expr: max without (instance) (mooseng_cluster_problems{check="backup_lacks_bytes"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Nearly full disks have freed bytes that the newest backup needs. `mooseng health` names the remedy." }
      - alert: MooseNGCopyOld
        expr: max without (instance) (mooseng_cluster_problems{check="copy_old"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The copy of a volume in a store is older than its sender has promised, and its snapshot keeps space. `mooseng health` names the remedy." }
      - alert: MooseNGCopyLacksFiles
        expr: max without (instance) (mooseng_cluster_problems{check="copy_lacks_files"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The newest copy of a volume in a store lacks bytes that could not be read. `mooseng health` names the remedy." }
      - alert: MooseNGCopyMissing
        expr: max without (instance) (mooseng_cluster_problems{check="copy_missing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "An export for off-site backups exists, but its volume has none. `mooseng health` names the remedy." }
      - alert: MooseNGCopyJobFailed
        expr: max without (instance) (mooseng_cluster_problems{check="copy_job_failed"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The last scheduled backup, verification or pruning of a store has failed. `mooseng health` names the remedy." }
      - alert: MooseNGDiskInClear
        expr: max without (instance) (mooseng_cluster_problems{check="disk_in_clear"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Encryption is required, and a daemon's directory is not known to be encrypted. `mooseng health` names the remedy." }
      - alert: MooseNGOpenToAll
        expr: max without (instance) (mooseng_cluster_problems{check="open_to_all"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The cluster answers processes that have no credential. `mooseng health` names the remedy." }
      - alert: MooseNGNotCounted
        expr: max without (instance) (mooseng_cluster_problems{check="not_counted"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "A new leader does not know the state of all chunkservers and chunks yet. `mooseng health` names the remedy." }
      - alert: MooseNGDaemonDown
        expr: up{job=~"mooseng.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Prometheus gets no metrics from {{ $labels.instance }}." }
      - alert: MooseNGClaimSilent
        expr: mooseng_mount_answers == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The mount of the claim {{ $labels.claim }} does not answer." }
      - alert: MooseNGNotWatched
        expr: absent(mooseng_cluster_problems)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No master tells Prometheus the state of the cluster." }
