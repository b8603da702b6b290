//! `quorate context`: saves clusters under names, and selects the one that commands use.

use serde::Serialize;
use serde_json::json;

use super::or_dash;
use crate::args::Global;
use crate::args::access::ContextCommand;
use crate::context::{Context, store};
use crate::exit::{Exit, fatal};
use crate::output::{Output, Table, notice, quote, warn};

/// A context without its secrets.
#[derive(Serialize)]
struct Listed {
    name: Option<String>,
    current: bool,
    urls: Vec<String>,
    has_token: bool,
    has_ca: bool,
}

pub(crate) fn run(cmd: &ContextCommand, global: &Global, output: Output) -> anyhow::Result<()> {
    match cmd {
        ContextCommand::Add { name, select, replace } => {
            let context = Context::given(global)?;
            if context.urls.is_empty() {
                let next =
                    format!("quorate context add {name} --url URL --token TOKEN --ca-cert FILE");
                return Err(fatal(Exit::Usage, "a context needs --url", next));
            }
            if context.token.as_ref().is_some_and(|token| token.eq_ignore_ascii_case("bearer")) {
                warn("the token is only the word `Bearer`; is the variable after it empty?");
            }
            // This validates the URLs and the certificates, without connecting.
            context.client(super::timeout(global))?;
            let differs = |old: Context| {
                (&old.urls, &old.token, &old.ca) != (&context.urls, &context.token, &context.ca)
            };
            if !replace && store::find(name)?.is_some_and(differs) {
                let message = format!("context `{name}` already exists with other settings");
                return Err(fatal(Exit::Conflict, message, "pass --replace to overwrite it"));
            }
            store::save(name, &context)?;
            let is_current = *select
                || store::selected()?
                    .is_none_or(|current| current.name.as_deref() == Some(&**name));
            if is_current {
                store::select(name)?;
            }
            let state = if is_current { " and selected" } else { "" };
            output.emit(&json!({ "name": name, "current": is_current }), |_| {
                format!("context {name} saved{state}")
            })?;
            if !is_current {
                notice(&format!("next: quorate context use {}", quote(name)));
            }
            Ok(())
        }
        ContextCommand::Use { name } => {
            store::load(name)?;
            store::select(name)?;
            if global.url.iter().any(|url| !url.trim().is_empty()) && !global.is_flag("url") {
                notice("note: QUORATE_URL is set, and overrides the context");
            }
            output.emit(&json!({ "name": name, "current": true }), |_| {
                format!("context {name} selected")
            })
        }
        ContextCommand::Rm { name } => {
            store::remove(name)?;
            output.emit(&json!({ "name": name, "removed": true }), |_| {
                format!("context {name} removed")
            })
        }
        ContextCommand::Ls => list(output),
    }
}

fn list(output: Output) -> anyhow::Result<()> {
    let selected = store::selected()?;
    let current = selected.as_ref().map(|context| context.name.clone());
    let all = selected.into_iter().filter(|context| context.name.is_none()).chain(store::list()?);
    let listed = |context: Context| Listed {
        current: current.as_ref() == Some(&context.name),
        urls: context.all_urls(),
        has_token: context.token.is_some(),
        has_ca: context.ca.is_some(),
        name: context.name,
    };
    let contexts: Vec<Listed> = all.map(listed).collect();
    output.list(&json!({ "contexts": contexts }), &contexts, |contexts| {
        let mut table = Table::new(&["NAME", "CURRENT", "URLS", "TOKEN", "CA"]);
        let mark = |is_set: bool| if is_set { "yes" } else { "-" }.to_owned();
        for Listed { name, current, urls, has_token, has_ca } in contexts {
            table.row([
                or_dash(name.as_ref()),
                mark(*current),
                urls.join(","),
                mark(*has_token),
                mark(*has_ca),
            ]);
        }
        table
    })
}
