//! The tests of the simulation. They are one program: it links only once, and uses all CPUs until its end.

mod bench;
mod blackout;
mod congestion;
mod control_path;
mod crash;
mod degraded;
mod gossip;
mod handover;
mod keys;
mod loss;
mod membership;
mod mesh_port;
mod one_way;
mod partition;
mod parts;
mod profiles;
mod protected;
mod refusals;
mod replays;
mod rules;
mod softirq;
mod stalls;
mod stewards;
mod wakeups;
mod webhooks;
mod world;
