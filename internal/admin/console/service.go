package console

import (
	"context"
	"html"
	"net/http"
	"regexp"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/dispatch"
	"outlog/node"
)

// Target describes a target of `outlog run`. It holds no secret.
type Target struct {
	Name     string
	Kind     string   // webhook, command, pull, or a kind that a program has added
	To       string   // the host or the program
	Types    []string // the event types that it receives
	Rate     dispatch.Rate
	Testable bool  // Service.SendTest supports the target.
	Skipped  int64 // events that the target's `when` has skipped since the process started
}

// refine adds the target's settings to the explanation of one of its deliveries.
func (t Target) refine(explanation admin.DeliveryExplanation) admin.DeliveryExplanation {
	return explanation.WithTarget(t.Rate, t.Kind == "pull")
}

// refineStatuses updates the status of each delivery according to its target's settings.
func refineStatuses(ctx context.Context, n *node.Engine, list []delivery.Delivery) {
	for i, d := range list {
		list[i].Status = findTarget(ctx, d.Consumer).refine(admin.ExplainDelivery(d, false)).Status
		list[i].RenewedAt = leaseRenewedAt(n, d.Consumer, d.EventID)
	}
}

// leaseRenewedAt returns when a worker last renewed its lease on an event, or the zero time.
func leaseRenewedAt(n *node.Engine, target, eventID string) time.Time {
	if c := n.Consumer(target); c != nil {
		return c.Engine().LeaseRenewedAt(eventID)
	}
	return time.Time{}
}

// Service is what the console needs from `outlog run`, in addition to its node.
type Service interface {
	// Targets returns the targets that are configured now.
	Targets() []Target

	// SendTest sends a test event to a target and describes the response. Known secrets
	// are masked in both results.
	SendTest(ctx context.Context, name string) (response string, err error)

	// Redact replaces the value of each ${NAME} of the configuration by ${NAME}.
	Redact(text string) string
}

type serviceKey struct{}

// WithService adds s to the context of each request, so that a console behind next shows the
// targets of `outlog run`.
func WithService(next http.Handler, s Service) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), serviceKey{}, s)))
	})
}

// ServiceOf returns the service of a request, or nil if the node runs Go consumers.
func ServiceOf(ctx context.Context) Service {
	s, _ := ctx.Value(serviceKey{}).(Service)
	return s
}

// redact hides the values of the configuration's variables in text, such as a path.
func redact(ctx context.Context, text string) string {
	if service := ServiceOf(ctx); service != nil {
		return service.Redact(text)
	}
	return text
}

// commandWithDir matches a suggested command with a --dir flag in a page's HTML.
var commandWithDir = regexp.MustCompile(`<code>outlog [^<]* --dir [^<]*`)

// redactCommands hides the values of variables in the --dir of the commands on a page.
func redactCommands(ctx context.Context, page string) string {
	return commandWithDir.ReplaceAllStringFunc(page, func(match string) string {
		command := html.UnescapeString(strings.TrimPrefix(match, "<code>"))
		return "<code>" + html.EscapeString(redact(ctx, command))
	})
}

// findTarget returns a configured target, or the zero value.
func findTarget(ctx context.Context, name string) Target {
	if service := ServiceOf(ctx); service != nil {
		for _, t := range service.Targets() {
			if t.Name == name {
				return t
			}
		}
	}
	return Target{}
}

// consumerKind returns the word that the pages use in texts and URLs: "target" in `outlog run`,
// and otherwise "consumer".
func consumerKind(ctx context.Context) string {
	if ServiceOf(ctx) != nil {
		return "target"
	}
	return "consumer"
}
