package serviceclient

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/engine/dispatch"
	"outlog/node"
	"outlog/relay"
)

// The HTTP protocol between the outlog command and a running node: PeerRoutes is
// the node's side, Peer the command's.

const (
	statusPath    = "/internal/status"
	flushPath     = "/internal/flush"
	verifyPath    = "/internal/verify-stream"
	reconcilePath = "/internal/reconcile" // GET is a dry run
)

// PeerRoutes adds the answers of n to mux. They are for clients that may change its data.
func PeerRoutes(mux *http.ServeMux, n *node.Node) {
	mux.HandleFunc("GET "+statusPath, func(w http.ResponseWriter, r *http.Request) {
		web.WriteJSON(w, http.StatusOK, StatusOf(r.Context(), n))
	})
	mux.HandleFunc("GET "+flushPath, func(w http.ResponseWriter, r *http.Request) {
		dispatch.Flush(r.Context(), n.Store())
		web.WriteJSON(w, http.StatusOK, struct{}{})
	})
	mux.HandleFunc("GET "+verifyPath, verify(func(ctx context.Context) (node.StreamResult, error) { return VerifyStream(ctx, n) }))
	reconcile := func(w http.ResponseWriter, r *http.Request) {
		web.ExtendWriteDeadline(w)
		p, err := Reconcile(r.Context(), n, r.Method == http.MethodGet)
		if err != nil {
			web.WriteProblem(w, http.StatusServiceUnavailable, "The stream cannot be read", err.Error(), "")
			return
		}
		web.WriteJSON(w, http.StatusOK, p)
	}
	mux.HandleFunc("GET "+reconcilePath, reconcile)
	mux.HandleFunc("POST "+reconcilePath, reconcile)
}

// verify answers with what look returns. It serves one client at a time and refuses others
// meanwhile: several that read the whole stream would hold up the relay.
func verify(look func(context.Context) (node.StreamResult, error)) http.HandlerFunc {
	looking := make(chan struct{}, 1)
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case looking <- struct{}{}:
		default:
			web.WriteProblem(w, http.StatusServiceUnavailable, "", "the stream is being verified for another client; try again later", "")
			return
		}
		web.ExtendWriteDeadline(w)
		result, err := func() (node.StreamResult, error) {
			defer func() { <-looking }()
			return look(r.Context())
		}()
		if err == nil { // else the client is gone
			web.WriteJSON(w, http.StatusOK, result)
		}
	}
}

// VerifyStream compares the stream with the log. A stream that cannot be read
// fails the check.
func VerifyStream(ctx context.Context, n *node.Node) (node.StreamResult, error) {
	awaitBroker(n)
	r, err := n.VerifyStream(ctx)
	if err != nil && ctx.Err() == nil {
		r.OK = false
		r.Detail = err.Error()
		err = nil
	}
	return r, err
}

// awaitBroker keeps a command from failing just after a start: a service is ready before its
// broker is up.
func awaitBroker(n *node.Node) {
	if b := n.Broker(); b != nil {
		b.AwaitStart(5 * time.Second)
	}
}

// Reconcile makes a plan and, unless this is a dry run, carries it out. If a person
// must decide, the plan says so.
func Reconcile(ctx context.Context, n *node.Node, dryRun bool) (p relay.Plan, err error) {
	awaitBroker(n)
	if p, err = n.Plan(ctx); err != nil {
		return p, err
	}
	if dryRun || p.Refused {
		return p, nil
	}
	return n.Reconcile(ctx)
}

// Peer is a running node.
type Peer struct {
	Address string // host:port
	Token   string
}

// askWithin is how long a node may take to report its status. Slow requests go only to a node
// that has answered: status must work when the node is stuck.
const askWithin = 3 * time.Second

// Status requests the node's status.
func (p Peer) Status(ctx context.Context) (s Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	err = p.ask(ctx, http.MethodGet, statusPath, &s)
	s.received()
	return s, err
}

// Reasons returns the health that a log's owner reports. It returns none if owner is nil, serves no
// HTTP or does not respond; then what the log has stored has to do.
func Reasons(ctx context.Context, owner *platform.Owner, token string) []node.Reason {
	if owner == nil || owner.Address == "" {
		return nil
	}
	live, _ := Peer{Address: owner.Address, Token: token}.Status(ctx)
	return live.Health
}

// Flush asks a log's owner to store the results and statistics that it has only in memory. If there is
// none, or it does not respond within a second, the tables are a little older.
func Flush(ctx context.Context, database string, token func() string) {
	owner, err := Owner(database)
	if err != nil || owner == nil || owner.Address == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = Peer{Address: owner.Address, Token: token()}.ask(ctx, http.MethodGet, flushPath, &struct{}{})
}

// VerifyStream asks the node to run VerifyStream.
func (p Peer) VerifyStream(ctx context.Context) (r node.StreamResult, err error) {
	if _, err = p.Status(ctx); err == nil {
		err = p.ask(ctx, http.MethodGet, verifyPath, &r)
	}
	return r, err
}

// Reconcile asks the node to run Reconcile.
func (p Peer) Reconcile(ctx context.Context, dryRun bool) (plan relay.Plan, err error) {
	method := map[bool]string{true: http.MethodGet, false: http.MethodPost}[dryRun]
	if _, err = p.Status(ctx); err == nil {
		err = p.ask(ctx, method, reconcilePath, &plan)
	}
	return plan, err
}

// client sends the token to the node, and to no proxy that the environment names.
var client = &http.Client{Transport: &http.Transport{}}

// ask sends a request without a body, and reads the answer's JSON.
func (p Peer) ask(ctx context.Context, method, path string, into any) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+p.Address+path, nil)
	if err != nil {
		return err
	}
	if p.Token != "" {
		req.Header.Set("Authorization", "Bearer "+p.Token)
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("the node does not answer: %w; look at its log", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return err
	}
	switch resp.StatusCode {
	case http.StatusOK:
	case http.StatusUnauthorized:
		return fmt.Errorf("the node at %s answers %s; --token or OUTLOG_TOKEN gives its token", p.Address, resp.Status)
	case http.StatusNotFound:
		return fmt.Errorf("the server at %s does not offer this command; see docs/go/embedding.md", p.Address)
	default:
		return fmt.Errorf("the node at %s answers %s: %s", p.Address, resp.Status, web.ProblemDetail(body))
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("answer of the node at %s: %w", p.Address, err)
	}
	return nil
}
