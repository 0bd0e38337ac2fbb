// Package posted accepts CloudEvents 1.0 over HTTP, from programs that do not use SQLite.
//
// Such a program loses the guarantee of an outbox, because its own commit and the event are two
// steps. If it crashes between them, the event is either missing or reports something that never
// happened. The program should post after its commit, and retry with the same id until it gets a
// response.
//
//	POST /events
//	Content-Type: application/cloudevents+json         one event
//	Content-Type: application/cloudevents-batch+json   several: all are stored, or none
//	ce-id, ce-source, …                                one event whose data is the body
//
// The aggregate id is the event's subject, or else its partitionkey, or else its source. The
// aggregate type is the extension aggregatetype, or else the last segment of the source. Events
// are deduplicated by source and id.
package posted
