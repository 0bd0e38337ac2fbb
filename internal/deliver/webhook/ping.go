package webhook

import (
	"context"
	"net/http"

	"outlog/internal/deliver/kind"
	"outlog/internal/engine/dispatch"
)

// Ping is a target that requests a Webhook's URL with GET, without a body or a signature. It uses
// the Webhook's headers, proxy, certificates and address rules.
type Ping struct{ *Webhook }

// Open implements kind.Target.
func (p Ping) Open(kind.Env) (kind.Sender, error) {
	s, err := p.newSender()
	if err != nil {
		return nil, err
	}
	return pinger{s}, nil
}

// pinger is the sender of a Ping.
type pinger struct{ *sender }

// Send implements kind.Sender. The event only fills in placeholders.
func (p pinger) Send(ctx context.Context, e kind.Event) dispatch.Result {
	template, _ := p.urls.Lookup(e.Type) // A Ping has one URL for all types.
	u, _, err := template.fill(e, p.slashes)
	if err != nil {
		return kind.PlaceholderFailure(err)
	}

	return p.roundTrip(ctx, http.MethodGet, template, func() *http.Request {
		r := &http.Request{Method: http.MethodGet, URL: u, Header: http.Header{}}
		p.setHeaders(r, e)
		return r
	})
}
