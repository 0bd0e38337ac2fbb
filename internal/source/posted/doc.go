// Package posted takes events as CloudEvents 1.0 from programs whose data is in no SQLite file.
//
// Such a program loses the guarantee of an outbox: its own commit and the event are two
// steps. Between them it may die, and then either the event is missing or it reports
// something that never happened. It should post after its commit, repeat until it gets an
// answer, and use the same id each time.
//
//	POST /events
//	Content-Type: application/cloudevents+json         one event
//	Content-Type: application/cloudevents-batch+json   several: all are stored, or none
//	ce-id, ce-source, …                                one event whose data is the body
//
// An event's subject, or else its partitionkey or source, is the aggregate's id, and the last part of its source the aggregate's
// type, unless the extension aggregatetype names another. Source and id identify the event.
package posted
