// Package fleet is a site's side of the link to headquarters: the publisher that a node's relay
// sends events to, the site's report of its own health, join tokens, and the requests and
// responses on the wire. Package headquarters has the model and the invariants.
package fleet
