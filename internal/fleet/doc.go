// Package fleet is a site's side of the link to headquarters. It has the publisher that a
// node's relay sends events to, the site's health report, join tokens, and the wire protocol.
//
// A node uploads its events into a site log, which is a named sequence of events at
// headquarters. If the two ends no longer agree on that sequence, as after a restore, the node
// begins a new site log. Package headquarters describes the model and its invariants.
package fleet
