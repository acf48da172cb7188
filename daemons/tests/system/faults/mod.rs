//! Daemons are killed, and their disks are damaged, full or moved.

mod corrupt_masters;
mod damage;
mod disks;
mod durable;
mod failover;
mod full;
mod held_upgrade;
mod main_job;
mod moving_disks;
mod no_descriptors;
mod no_masters;
mod rescue;
mod rot;
mod shared_log;
mod tiers;
mod unmounted;
