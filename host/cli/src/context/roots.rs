//! Replaces a cluster's root certificates in a context, and keeps any others.

use super::Context;

const END: &str = "-----END CERTIFICATE-----";

/// Each certificate, with the text before it.
fn blocks(pem: &str) -> impl Iterator<Item = &str> {
    pem.split_inclusive(END).filter(|block| block.ends_with(END))
}

/// The base64 of a block, which does not depend on comments or line endings.
fn content(block: &str) -> String {
    let body = block.rsplit("-----BEGIN CERTIFICATE-----").next().unwrap_or_default();
    body.split_whitespace().collect()
}

impl Context {
    /// Whether the context trusts one of these roots.
    pub(crate) fn trusts_any(&self, roots: &str) -> bool {
        let own = self.ca.as_deref().unwrap_or_default();
        blocks(own).any(|block| blocks(roots).any(|root| content(root) == content(block)))
    }

    /// Replaces the roots that are among `known` by `roots`, unless the context trusts neither.
    pub(crate) fn replace_roots(&mut self, known: &str, roots: &str) {
        let known: Vec<_> = blocks(known).chain(blocks(roots)).map(content).collect();
        let (own, others): (Vec<_>, Vec<_>) = blocks(self.ca.as_deref().unwrap_or_default())
            .partition(|block| known.contains(&content(block)));
        if own.is_empty() {
            return;
        }
        let others: String = others.iter().map(|block| format!("{}\n", block.trim())).collect();
        self.ca = Some(others + roots);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem(names: &[&str]) -> String {
        names.iter().map(|name| format!("-----BEGIN CERTIFICATE-----\n{name}\n{END}\n")).collect()
    }

    #[test]
    fn only_the_roots_of_this_cluster_are_replaced() {
        let replaced = |ca: String| {
            let mut context = Context { ca: Some(ca), ..Context::default() };
            context.replace_roots(&pem(&["old"]), &pem(&["new"]));
            context.ca.expect("kept")
        };
        let edited = format!("# ours\r\n{}", pem(&["old"]).replace('\n', "\r\n"));
        assert_eq!(replaced(edited), pem(&["new"]));
        assert_eq!(replaced(pem(&["old", "proxy", "new"])), pem(&["proxy", "new"]));
        assert_eq!(replaced(pem(&["other"])), pem(&["other"]));
    }
}
