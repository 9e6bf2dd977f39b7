//! The metrics of listeners and of the process's output, in the form of [`polyraft::metric_catalogue`].

use polyraft::metric_catalogue::{Label, label, table};

const API: Label = label("api", &["etcd", "admin", "kafka", "service"]);
const OUTPUT: Label = label("output", &["log", "audit"]);

table! {
    Counter "polyraft_connections_refused_total" Count [API] None "more clients than there are descriptors for"
        => "Connections that the binary refused because too many were open, by API.";
    Counter "polyraft_output_lines_lost_total" Count [OUTPUT] None "a log or an audit file that cannot be written"
        => "Lines that the binary could not write, by output.";
}
