# Generated from the code by: MOOSENG_WRITE_DOCS=1 cargo test --lib reference::
groups:
  - name: mooseng
    rules:
      - alert: MooseNGEntryFailed
        expr: max without (instance) (mooseng_cluster_problems{check="entry_failed"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "A master cannot apply a Raft log entry and has stopped serving. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterCorrupt
        expr: max without (instance) (mooseng_cluster_problems{check="master_corrupt"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "A master's metadata is corrupt and has not been repaired yet. Run `mooseng health` for the remedy." }
      - alert: MooseNGMastersDisagree
        expr: max without (instance) (mooseng_cluster_problems{check="masters_disagree"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The masters' metadata has diverged, and no quorum agrees on one version. Run `mooseng health` for the remedy." }
      - alert: MooseNGNoLeader
        expr: max without (instance) (mooseng_cluster_problems{check="no_leader"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The masters have no leader, so all clients are blocked. Run `mooseng health` for the remedy." }
      - alert: MooseNGChunksUnreadable
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_unreadable"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "Some chunks are unreadable because too few of their replicas are on reachable chunkservers. Run `mooseng health` for the remedy." }
      - alert: MooseNGTooFewServers
        expr: max without (instance) (mooseng_cluster_problems{check="too_few_servers"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "Too few chunkservers are available to store new files in the default class. Run `mooseng health` for the remedy." }
      - alert: MooseNGDisksFull
        expr: max without (instance) (mooseng_cluster_problems{check="disks_full"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The chunkservers have no free space for new files in the default class. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterDiskFull
        expr: max without (instance) (mooseng_cluster_problems{check="master_disk_full"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "A master's disk is nearly full. Run `mooseng health` for the remedy." }
      - alert: MooseNGRestoring
        expr: max without (instance) (mooseng_cluster_problems{check="restoring"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations: { summary: "The cluster is being restored from a metadata backup and is read-only. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterSilent
        expr: max without (instance) (mooseng_cluster_problems{check="master_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master is not responding. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterIsolated
        expr: max without (instance) (mooseng_cluster_problems{check="master_isolated"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Some chunkservers or clients cannot reach one master, although they can reach the others. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterDropsPackets
        expr: max without (instance) (mooseng_cluster_problems{check="master_drops_packets"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Large packets are being dropped between one master and the others. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterDiskSlow
        expr: max without (instance) (mooseng_cluster_problems{check="master_disk_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master's disk takes more than 150 ms to sync, or is much slower than another master's disk. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterOutOfFiles
        expr: max without (instance) (mooseng_cluster_problems{check="master_out_of_files"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master has run out of file descriptors for log segments. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterBehind
        expr: max without (instance) (mooseng_cluster_problems{check="master_behind"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master is reachable, but lags far behind the leader's log. Run `mooseng health` for the remedy." }
      - alert: MooseNGMasterFar
        expr: max without (instance) (mooseng_cluster_problems{check="master_far"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The round-trip time between a voter and the leader is too high for the configured timeouts. Run `mooseng health` for the remedy." }
      - alert: MooseNGRegionSilent
        expr: max without (instance) (mooseng_cluster_problems{check="region_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers in a region are unreachable. Run `mooseng health` for the remedy." }
      - alert: MooseNGRackSilent
        expr: max without (instance) (mooseng_cluster_problems{check="rack_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers that share a rack, or another label apart from the region, are unreachable. Run `mooseng health` for the remedy." }
      - alert: MooseNGServerSilent
        expr: max without (instance) (mooseng_cluster_problems{check="server_silent"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver has stopped sending heartbeats and is not in maintenance. Run `mooseng health` for the remedy." }
      - alert: MooseNGServerDead
        expr: max without (instance) (mooseng_cluster_problems{check="server_dead"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver was declared dead and has not been removed. Run `mooseng health` for the remedy." }
      - alert: MooseNGClassTooWide
        expr: max without (instance) (mooseng_cluster_problems{check="class_too_wide"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Too few chunkservers are available for a storage class's layout. Run `mooseng health` for the remedy." }
      - alert: MooseNGDiskFailed
        expr: max without (instance) (mooseng_cluster_problems{check="disk_failed"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver disk has failed, is missing or is not responding. Run `mooseng health` for the remedy." }
      - alert: MooseNGDiskAiling
        expr: max without (instance) (mooseng_cluster_problems{check="disk_ailing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk is failing: it still accepts writes, but many of its replicas were damaged. Run `mooseng health` for the remedy." }
      - alert: MooseNGDiskSlow
        expr: max without (instance) (mooseng_cluster_problems{check="disk_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk took more than half a second to complete each of several probes. Run `mooseng health` for the remedy." }
      - alert: MooseNGDiskOutOfInodes
        expr: max without (instance) (mooseng_cluster_problems{check="disk_out_of_inodes"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A disk's filesystem has no inodes left for new replicas. Run `mooseng health` for the remedy." }
      - alert: MooseNGServerFull
        expr: max without (instance) (mooseng_cluster_problems{check="server_full"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver has no free space for new replicas on any of its disks. Run `mooseng health` for the remedy." }
      - alert: MooseNGKindFull
        expr: max without (instance) (mooseng_cluster_problems{check="kind_full"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Too few chunkservers have free space on the device class that a storage class specifies. Run `mooseng health` for the remedy." }
      - alert: MooseNGDrainStuck
        expr: max without (instance) (mooseng_cluster_problems{check="drain_stuck"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A drain is stalled because there is no free space for its replicas. Run `mooseng health` for the remedy." }
      - alert: MooseNGLabelLost
        expr: max without (instance) (mooseng_cluster_problems{check="label_lost"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver restarted without a label that other chunkservers still have. Run `mooseng health` for the remedy." }
      - alert: MooseNGServerSlow
        expr: max without (instance) (mooseng_cluster_problems{check="server_slow"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A chunkserver takes twice as long as the others for most writes. Run `mooseng health` for the remedy." }
      - alert: MooseNGWrongClock
        expr: max without (instance) (mooseng_cluster_problems{check="wrong_clock"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A master's or chunkserver's clock is out of sync with the rest of the cluster. Run `mooseng health` for the remedy." }
      - alert: MooseNGSpaceLow
        expr: max without (instance) (mooseng_cluster_problems{check="space_low"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Less than 10% of the chunkservers' disk space is free. Run `mooseng health` for the remedy." }
      - alert: MooseNGHistoryGivesWay
        expr: max without (instance) (mooseng_cluster_problems{check="history_gives_way"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Disks are nearly full, so the trash and automatic snapshots are being deleted to free space. Run `mooseng health` for the remedy." }
      - alert: MooseNGQuotaNearlyUsed
        expr: max without (instance) (mooseng_cluster_problems{check="quota_nearly_used"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A volume has used at least 90% of its quota. Run `mooseng health` for the remedy." }
      - alert: MooseNGOneRack
        expr: max without (instance) (mooseng_cluster_problems{check="one_rack"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "All chunkservers have the same rack label. Run `mooseng health` for the remedy." }
      - alert: MooseNGLabelMisread
        expr: max without (instance) (mooseng_cluster_problems{check="label_misread"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A label is probably mistyped, or differs from another label only in case. Run `mooseng health` for the remedy." }
      - alert: MooseNGChunksUnderReplicated
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_under_replicated"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Some chunks are missing replicas, but are still readable. Run `mooseng health` for the remedy." }
      - alert: MooseNGChunksBelowPolicy
        expr: max without (instance) (mooseng_cluster_problems{check="chunks_below_policy"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "Some chunks have too many replicas in one failure domain, or are stored in the wrong region. Run `mooseng health` for the remedy." }
      - alert: MooseNGCopiesLate
        expr: max without (instance) (mooseng_cluster_problems{check="copies_late"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The replication lag to a region exceeds two minutes. Run `mooseng health` for the remedy." }
      - alert: MooseNGWritesLost
        expr: max without (instance) (mooseng_cluster_problems{check="writes_lost"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A client lost written data and could not report the error to any application. Run `mooseng health` for the remedy." }
      - alert: MooseNGFilesRescued
        expr: max without (instance) (mooseng_cluster_problems{check="files_rescued"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A client could not write files to their original location and is saving them to a rescue directory. Run `mooseng health` for the remedy." }
      - alert: MooseNGBackupMissing
        expr: max without (instance) (mooseng_cluster_problems{check="backup_missing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The cluster is deployed with the Helm chart and has no metadata backup. Run `mooseng health` for the remedy." }
      - alert: MooseNGBackupOld
        expr: max without (instance) (mooseng_cluster_problems{check="backup_old"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The newest metadata backup is older than the retention time for deleted data. Run `mooseng health` for the remedy." }
      - alert: MooseNGBackupLacksBytes
        expr: max without (instance) (mooseng_cluster_problems{check="backup_lacks_bytes"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Data that the newest metadata backup needs was freed early because disks were nearly full. Run `mooseng health` for the remedy." }
      - alert: MooseNGCopyOld
        expr: max without (instance) (mooseng_cluster_problems{check="copy_old"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A volume's off-site backup is older than its configured maximum age, and its snapshot is holding on to space. Run `mooseng health` for the remedy." }
      - alert: MooseNGCopyLacksFiles
        expr: max without (instance) (mooseng_cluster_problems{check="copy_lacks_files"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "A volume's newest off-site backup is incomplete because some data could not be read. Run `mooseng health` for the remedy." }
      - alert: MooseNGCopyMissing
        expr: max without (instance) (mooseng_cluster_problems{check="copy_missing"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "An export for off-site backups exists, but its volume has no off-site backup. Run `mooseng health` for the remedy." }
      - alert: MooseNGCopyJobFailed
        expr: max without (instance) (mooseng_cluster_problems{check="copy_job_failed"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The last scheduled backup, verification or pruning job for a repository failed. Run `mooseng health` for the remedy." }
      - alert: MooseNGDiskInClear
        expr: max without (instance) (mooseng_cluster_problems{check="disk_in_clear"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "Encryption at rest is required, but a daemon's data directory is not known to be encrypted. Run `mooseng health` for the remedy." }
      - alert: MooseNGOpenToAll
        expr: max without (instance) (mooseng_cluster_problems{check="open_to_all"}) > 0
        for: 15s
        labels: { severity: warning }
        annotations: { summary: "The cluster accepts unauthenticated clients. Run `mooseng health` for the remedy." }
      - alert: MooseNGNotCounted
        expr: max without (instance) (mooseng_cluster_problems{check="not_counted"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations: { summary: "A newly elected leader does not yet know the state of all chunkservers and chunks. Run `mooseng health` for the remedy." }
      - alert: MooseNGDaemonDown
        expr: up{job=~"mooseng.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Prometheus cannot scrape metrics from {{ $labels.instance }}." }
      - alert: MooseNGClaimSilent
        expr: mooseng_mount_answers == 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "The mount for claim {{ $labels.claim }} is not responding." }
      - alert: MooseNGNotWatched
        expr: absent(mooseng_cluster_problems)
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "No master is reporting the cluster's health to Prometheus." }
