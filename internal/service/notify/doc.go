// Package notify reports a node's health to the outside: notifications to a Recipient, and heartbeats
// to a Monitor.
package notify
