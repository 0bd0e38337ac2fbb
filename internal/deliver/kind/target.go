// Package kind is the contract that each kind of target implements: Target, its Sender, and the
// Event of an attempt.
package kind

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"outlog/internal/engine/dispatch"
)

// Target is a destination for events. Each kind is a struct of plain settings, so that it
// can be checked and compared without connecting to anything.
type Target interface {
	// Describe returns what logs and pages show about the target with this name.
	Describe(name string) Description
	// Check returns one *SettingError for each wrong setting, joined. It makes no connection.
	Check() error
	// Open returns a sender for a target that passed Check. It makes no connection either,
	// because a receiver that is down must not prevent a start.
	Open(env Env) (Sender, error)
}

// Description identifies a target for people. It contains no secret.
type Description struct {
	Kind string // the key that selects the kind, such as "webhook"
	Host string // the host, the program, or the route for workers
	Text string // both in words, such as "webhook at https://crm.example"
	// Pulled is true if the receiver asks for events. Its sender then implements Puller.
	Pulled bool
}

// Env is what a sender may use apart from its own settings.
type Env struct {
	Name string // of the target
	Dir  string // the data directory, for files that outlog keeps for the target
	// Backlog reports whether an event is due for the target, apart from those that are
	// leased to workers. It may be nil.
	Backlog func(ctx context.Context, leased int) bool
	// EndedLeases returns when an operator last asked to end a worker's lease, by event id. It
	// may be nil.
	EndedLeases func() map[string]time.Time
	// Secret returns the generated signing secret of the target with a name. If it is nil, the secret is
	// read from Dir.
	Secret func(name string) (string, error)
}

// Sender delivers events to an opened target.
type Sender interface {
	// Send makes one attempt, and gives up when ctx ends. Calls run concurrently.
	Send(ctx context.Context, e Event) dispatch.Result
	// Close releases connections and files. It is called after the last Send has returned.
	Close()
}

// Puller is a Sender whose receivers ask for events over HTTP.
type Puller interface {
	Sender
	// ServeHTTP answers the requests below /pull/NAME; see pull.Routes.
	http.Handler
	// Room returns how many events the receivers are waiting for.
	Room() int
	// RoomMade signals that Room has grown.
	RoomMade() <-chan struct{}
	// Leased returns the ids of the events that receivers got from an earlier process. Send then only
	// waits for the answer.
	Leased() []string
	// Release answers all waiting receivers and makes every Send return at once.
	Release()
}

// Confidential is a Sender that has secrets which the configuration may not list in
// Spec.Known, such as a generated signing secret.
type Confidential interface {
	Secrets() []string
}

// Templated is a Target whose requests depend on more of an event than its body.
type Templated interface {
	// Placeholders returns the names of those that it uses, by the patterns of a typepattern.Table.
	// varying describes a setting that has one, and is "" if none does.
	Placeholders() (byType map[string][]string, varying string)
}

// Routed is a Sender whose requests depend on the event's type. A batch has events of one route, and the type of its first.
type Routed interface {
	// RouteOf returns a text that is equal for the types that may share a request.
	RouteOf(eventType string) string
}

// Unfilled returns the result for an event that lacks a usable value for a placeholder.
func Unfilled(err error) dispatch.Result {
	return dispatch.Result{Verdict: dispatch.Dead, Status: "a placeholder cannot be filled in: " + err.Error()}
}

// Caching is a Sender that keeps credentials between attempts, such as tokens or connections.
type Caching interface {
	// DropCredentials makes later attempts get new ones. It does not block, and running attempts continue.
	DropCredentials()
}

// RefusalsInRow is after how many refusals of its credentials a sender drops them by itself.
const RefusalsInRow = 3

// SettingError reports a wrong setting of a target. Its text contains no secret.
type SettingError struct {
	Key  string // the key below the target in outlog.yaml, such as "allow" or "headers.Host"
	Text string
}

func (e *SettingError) Error() string { return e.Key + ": " + e.Text }

// Wrong returns a *SettingError for a key.
func Wrong(key, format string, args ...any) error {
	return &SettingError{key, fmt.Sprintf(format, args...)}
}

// SettingErrors lists the errors that a Check has joined.
func SettingErrors(err error) (list []*SettingError) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, err := range joined.Unwrap() {
			list = append(list, SettingErrors(err)...)
		}
		return list
	}
	if e, ok := errors.AsType[*SettingError](err); ok {
		return []*SettingError{e}
	}
	if err != nil {
		return []*SettingError{{Text: err.Error()}}
	}
	return nil
}

// IsClosed reports whether a channel is closed, without waiting.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
