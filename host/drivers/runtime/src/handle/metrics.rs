//! Renders the pages of metrics.

use openraft_rt::AsyncRuntime;
use quorate_kernel::{KernelMetric, KernelMetrics};
use quorate_types::metrics::Page;
use quorate_types::{Disk, Network};

use super::Handle;

impl<RT: AsyncRuntime, D: Disk, W: Network> Handle<RT, D, W> {
    pub(super) fn render_metrics(&self) -> String {
        let mut page = Page::default();
        // Cloned so that the lock is not held while the page is rendered.
        let counts = self.lock().counts.clone();
        if let Some(counts) = counts {
            write_kernel(&mut page, &counts);
        }
        let inputs = self.parts.mailbox.inputs.len();
        page.gauge("quorate_kernel_inputs_waiting", "Inputs queued for the kernel.", inputs);
        self.write_ledger(&mut page);
        self.write_health(&mut page);
        self.parts.mailbox.gossip.write_metrics(&mut page);
        if let Some(more) = self.more_metrics.get() {
            more(&mut page);
        }
        page.into_text()
    }

    pub(super) fn render_cluster_metrics(&self) -> String {
        let mut page = Page::default();
        self.write_ledger(&mut page);
        page.into_text()
    }

    fn write_ledger(&self, page: &mut Page) {
        // A worker node holds only the tasks that are leased to its agents.
        if !self.parts.groups.is_worker() {
            let now = self.lock().clock_correction.apply((self.parts.wall)());
            self.telemetry.write(page, &self.views(), now);
            self.write_nodes(page);
        }
    }
}

fn write_kernel(page: &mut Page, counts: &KernelMetrics) {
    if let Some(ms) = counts.clock_skew_ms {
        let help = "This node's wall clock minus the time that a majority of the voters agree on.";
        page.gauge("quorate_clock_skew_seconds", help, ms as f64 / 1e3);
    }
    counts.traffic.write(page);
    for family in counts.list().chunk_by(|one, next| one.name == next.name) {
        let of_versions = family.iter().filter_map(|metric| Some((metric.epoch?, metric.value)));
        let of_versions: Vec<_> =
            of_versions.map(|(epoch, value)| (epoch.to_string(), value)).collect();
        match family {
            [KernelMetric { name, help, epoch: None, value }] => page.metric(name, help, *value),
            [KernelMetric { name, help, .. }, ..] => {
                let samples = of_versions.iter();
                let samples = samples.map(|(epoch, value)| ([("epoch", epoch.as_str())], *value));
                page.counters(name, help, samples);
            }
            [] => {}
        }
    }
}
