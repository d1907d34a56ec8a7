//! Reports what a lab is doing, as stages with their durations.

use std::time::Instant;

use anyhow::Result;
use serde::{Deserialize, Serialize};

/// A message about the progress of a lab.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A text, for example that a long step begins, and its usual duration.
    Text(String),
    /// A stage has ended.
    Ends {
        /// Its name.
        stage: String,
        /// Its duration.
        seconds: f64,
    },
}

/// The receiver of events.
pub struct Progress {
    report: Box<dyn FnMut(Event) + Send>,
}

impl std::fmt::Debug for Progress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Progress")
    }
}

impl Progress {
    /// Passes every event to a callback.
    pub fn new(report: impl FnMut(Event) + Send + 'static) -> Self {
        Self {
            report: Box::new(report),
        }
    }

    /// Writes a line to standard error for each stage that ends, and for each long step that begins.
    #[must_use]
    pub fn terminal() -> Self {
        Self::new(|event| match event {
            Event::Text(text) => eprintln!("{text} …"),
            Event::Ends { stage, seconds } => eprintln!("{seconds:>7.1} s  {stage}"),
        })
    }

    /// Ignores all events.
    #[must_use]
    pub fn silent() -> Self {
        Self::new(|_| ())
    }

    /// Passes an event on.
    pub fn report(&mut self, event: Event) {
        (self.report)(event);
    }

    /// Reports a text, for example that a long step begins.
    pub fn print(&mut self, text: impl Into<String>) {
        self.report(Event::Text(text.into()));
    }

    /// Runs a stage and reports its duration, unless the stage fails.
    pub fn stage<T>(&mut self, name: &str, body: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let started = Instant::now();
        let value = body(self)?;
        self.report(Event::Ends {
            stage: name.to_owned(),
            seconds: started.elapsed().as_secs_f64(),
        });
        Ok(value)
    }
}
