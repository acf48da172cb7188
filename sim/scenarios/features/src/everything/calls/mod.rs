//! Generators that draw every call: the methods of `mooseng::fs`, the operations on objects, and the
//! commands of an administrator. Each has a match that does not compile when a call is missing.
//! Arguments come from tiny alphabets, so that calls collide.
//!
//! O28 judges them. A program compares each result with a model of its own directory or bucket. After
//! an error that a fault excuses it no longer knows their state, and begins a new one.

mod admin;
mod commands;
mod deadlines;
mod expected;
mod library;
mod machines;
mod objects;
mod targets;

pub use admin::{Extent, REFUSALS, clear_up, command, set_up};
pub use machines::cancel_drains;

use super::Stage;
use super::features::Feature;
use super::visits::{Step, Trouble};
use clap::ValueEnum;
use mooseng_client::{Client, ClientConfig};
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::NodeContext;
use mooseng_sim_world::{stats, trace};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The names of the generators' directories and volumes begin so.
pub const DRAWN: &str = "drawn-";
/// The counter of calls whose results were compared.
pub const JUDGED: &str = "O28 calls judged";
/// A report lists so many of the last calls.
const STORY_MAX: usize = 12;

/// Draws calls of one interface, and knows what they must return.
trait Generator: Sized {
    type Method: ValueEnum + Copy + Debug;
    const FEATURE: Feature;

    /// Begins with a new directory or bucket of this name.
    async fn begin(process: &Process, name: &str) -> Step<Self>;
    /// Calls the method with drawn arguments, which it adds to `said`.
    async fn step(&mut self, method: Self::Method, rng: Rng, said: &mut String) -> Step;
    /// Whether the next call needs a new client.
    fn is_closed(&self) -> bool {
        false
    }
    /// The limits of its client.
    fn limits(usual: &Limits) -> Limits {
        usual.clone()
    }
    /// Checks what must hold after the last call, before the client ends.
    async fn end(&mut self) -> Step {
        Ok(())
    }
    /// Fails with an error of work in the background that no call has reported yet.
    async fn owed_error(&mut self) -> Step {
        Ok(())
    }
    /// Whether its results must be right also after a failed write-back.
    fn is_strict() -> bool {
        false
    }
    /// How often the method is drawn, before the run's own preference.
    fn weight(method: Self::Method) -> usize;
}

/// Fails unless a result is the right one.
fn same<T: PartialEq + Debug>(found: T, right: T) -> Step {
    if found == right {
        return Ok(());
    }
    let [found, right] = [found, right].map(|it| format!("{it:?}"));
    Err(Trouble::Wrong(0, format!("it gives {found:.400}, where {right:.400} is right")))
}

/// Tells contents apart in a few words.
fn digest(bytes: &[u8]) -> String {
    format!("{} bytes with the sum {:08x}", bytes.len(), mooseng_core::checksum::crc32c(bytes))
}

/// Adds the machines of the run's programs, with the numbers from `first` on.
pub fn add_programs(stage: &Arc<Stage>, first: u32) {
    add::<library::Library>(stage, first);
    add::<objects::Gateway>(stage, first + 1);
    add::<deadlines::Impatient>(stage, first + 2);
}

fn add<G: Generator + 'static>(stage: &Arc<Stage>, number: u32) {
    if stage.features.has(G::FEATURE) {
        let shared = stage.clone();
        mount(&stage.world, number, move |context, config| {
            Box::pin(run::<G>(shared.clone(), context, config))
        });
    }
}

async fn run<G: Generator>(stage: Arc<Stage>, context: NodeContext, mut config: ClientConfig) {
    config.limits = Arc::new(G::limits(&config.limits));
    for nth in (0..).take_while(|_| !stage.stops.load(Relaxed)) {
        config.host = format!("{}-{}-{nth}", context.name, context.incarnation);
        let mut process = Process {
            began_ns: trace::now_ns(),
            client: connect(&context, &config).await,
            stage: stage.clone(),
            context: context.clone(),
            host: config.host.clone(),
            story: Vec::new(),
        };
        if let Err(trouble) = process.work::<G>().await {
            process.excuse(&trouble, G::is_strict());
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let _ = process.client.shutdown().await;
    }
    stage.stopped.lock().insert(context.name.clone());
    // The supervisor would restart a process that ends.
    std::future::pending().await
}

/// One client with its directory or bucket.
struct Process {
    stage: Arc<Stage>,
    context: NodeContext,
    host: String,
    client: Arc<Client>,
    began_ns: u64,
    story: Vec<String>,
}

impl Process {
    async fn work<G: Generator>(&mut self) -> Step {
        let mut generator = G::begin(self, &format!("{DRAWN}{}", self.host)).await?;
        // Each process prefers some methods, so that these often follow each other.
        let mut rng = self.stage.world.rng(&self.host);
        let repeated = |it: &G::Method| vec![*it; G::weight(*it) * rng.pick(&[1, 1, 1, 5])];
        let drawn = G::Method::value_variants().iter().filter(|it| G::weight(**it) > 0);
        let methods = Vec::from_iter(drawn.flat_map(repeated));
        for number in 0.. {
            if self.stage.stops.load(Relaxed) || generator.is_closed() {
                break;
            }
            let mut rng = self.stage.world.rng(&format!("{} step {number}", self.host));
            // Most calls come at once, while the last one's work in the background goes on.
            if rng.chance(1, 4) {
                tokio::time::sleep(Duration::from_millis(*rng.pick(&[1, 20, 200]))).await;
            }
            if self.context.skips() {
                continue;
            }
            let method = *rng.pick(&methods);
            let began_ns = trace::now_ns();
            let mut said = format!("{method:?}");
            let done = generator.step(method, rng, &mut said).await;
            self.context.did(began_ns, &said, &format!("{done:?}"));
            self.story.push(format!("{:>9.4} {said}", began_ns as f64 / 1e9));
            // The model has a write that a quota has refused in the background.
            if let Err(Trouble::Wrong(..)) = done
                && let refused @ Err(Trouble::Failed(Errno::EDQUOT)) = generator.owed_error().await
            {
                return refused;
            }
            done?;
            stats::count(JUDGED);
            G::FEATURE.took_effect();
        }
        generator.end().await
    }

    /// Fails the run unless a fault or a quota explains the trouble.
    fn excuse(&self, trouble: &Trouble, is_strict: bool) {
        let world = &self.stage.world;
        let counted = self.client.stats();
        let has_ended =
            counted.sessions_lost > 0 || self.stage.truth.model().ended_sessions(&self.host) > 0;
        let lacks_servers =
            world.absences.most(self.began_ns, trace::now_ns(), world.limits().server_suspect) > 0;
        let has_quotas = self.stage.features.has(Feature::Quotas);
        let why = match trouble {
            _ if has_ended => return stats::count("error: the session ended"),
            Trouble::Failed(Errno::ENOSPC) if lacks_servers => return,
            // O22 judges each refusal of the masters.
            Trouble::Failed(Errno::EDQUOT) if has_quotas => return,
            // The gateway asks its clients to slow down while earlier transfers use up a rate limit.
            Trouble::Failed(Errno::EAGAIN) if self.stage.features.has(Feature::Limits) => return,
            // The gateway's deadline has passed, which its generator has checked.
            Trouble::Failed(Errno::ETIMEDOUT) => return,
            _ if !is_strict && counted.failed_writebacks > 0 && (lacks_servers || has_quotas) => {
                return;
            }
            Trouble::Failed(errno) => format!("it fails with {errno:?}, which no fault explains"),
            Trouble::Wrong(_, why) => why.clone(),
        };
        let story = self.story[self.story.len().saturating_sub(STORY_MAX)..].join("\n  ");
        violation(
            Oracle::ApiModel,
            format!("the last of these calls of {} is wrong: {why}\n  {story}", self.host),
        );
    }
}
