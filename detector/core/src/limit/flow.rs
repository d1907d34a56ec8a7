//! Which requests back off together, and which go first.

/// Which requests go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A few requests on which the safety of a host or all other writes depend.
    Urgent,
    /// All others.
    Normal,
}

/// Requests that probably fail together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    priority: Priority,
    name: String,
}

impl Flow {
    /// A flow that has a name of its own.
    #[must_use]
    pub fn named(priority: Priority, name: &str) -> Self {
        Self {
            priority,
            name: name.to_owned(),
        }
    }

    /// The flow of a request to the server with this address. Like a webhook, it selects by verb, resource and namespace,
    /// and not by the name of the object.
    #[must_use]
    pub fn of(priority: Priority, server: &str, method: &str, path: &str) -> Self {
        let path = path.split('?').next().unwrap_or_default();
        let mut segments: Vec<&str> = path.split('/').collect();
        let object = match segments.as_slice() {
            ["", "api", _, "namespaces", _, _, ..] => 6,
            ["", "api", ..] => 4,
            ["", "apis", _, _, "namespaces", _, _, ..] => 7,
            _ => 5,
        };
        if let Some(name) = segments.get_mut(object) {
            *name = "*";
        }
        Self {
            priority,
            name: format!("{server} {method} {}", segments.join("/")),
        }
    }

    pub(super) const fn priority(&self) -> Priority {
        self.priority
    }
}
