// Package fleet is a site's side of the link to headquarters. It has the publisher that a
// node's relay sends events to, the site's health report, join tokens, and the wire protocol.
//
// A node uploads the events of its local log into a site log, which is a named sequence of events
// at headquarters. Positions number the local log, and sequence numbers the site log. If the two
// sides no longer agree on the site log, as after a restore, the node begins a new one. Package
// headquarters describes the model and its invariants.
package fleet
