// Package console serves the web pages on which an operator inspects a running node
// and repairs what is stuck.
//
//	/                  health, each target or consumer, captured tables, the latest events
//	/find              events by id, aggregate, type, time and text
//	/deliveries        the deliveries of all targets, with filters
//	/event/{id}        one event, with each attempt to deliver it
//	/target/{name}     one target with its errors and deliveries; also /consumer/{name}
//	/rows              the application's rows that cannot become events
//	/history           what operators and processes have done
//	/sites             the sites of a headquarters
//	POST /act          an action, or the page that asks for its confirmation
//
// The pages work without JavaScript. One script refreshes them in place, and shows when the
// node stops responding. Links are relative, so the pages work below any path and behind
// a proxy. Permission to act is checked before a request gets here: see web.MayAct.
package console

import (
	"bytes"
	"embed"
	"errors"
	"fmt"
	"html/template"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/private"
	"outlog/internal/base/web"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/capturestate"
	"outlog/node"
	"outlog/outbox"
)

//go:embed pages/*.html pages/refresh.js
var files embed.FS

//go:embed pages/style.css
var style string

// templates are parsed on first use, so that a program that shows no page starts sooner.
var pages = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("").Funcs(functions).ParseFS(files, "pages/*.html"))
})

// console serves the pages of a node.
type console struct {
	node *node.Node
	log  *slog.Logger

	// previews holds the events that each open confirmation page has counted.
	shown memos[*admin.Shown]

	// flashes holds the results of recent actions, for the page that follows the redirect.
	results memos[result]
}

// Handler returns the pages of a node. Mount it with http.StripPrefix. log gets a
// line for each action.
func Handler(n *node.Node, log *slog.Logger) http.Handler {
	c := &console{
		node:    n,
		log:     log,
		shown:   memos[*admin.Shown]{age: time.Hour, budget: 1_000_000},
		results: memos[result]{age: time.Minute, budget: 100},
	}

	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", c.overview)
	mux.HandleFunc("GET /find", c.find)
	mux.HandleFunc("GET /deliveries", c.flushed(c.deliveries))
	mux.HandleFunc("GET /event/{id}", c.flushed(c.event))
	mux.HandleFunc("GET /consumer/{name}", c.flushed(c.target))
	mux.HandleFunc("GET /target/{name}", c.flushed(c.target))
	mux.HandleFunc("GET /rows", c.rows)
	mux.HandleFunc("GET /history", c.history)
	mux.HandleFunc("GET /sites", c.sites)
	mux.HandleFunc("POST /sites", c.actOnSite)
	mux.HandleFunc("POST /act", c.act)
	mux.HandleFunc("GET /act", func(w http.ResponseWriter, _ *http.Request) {
		// A browser gets here if it had to log in on the way to an action.
		web.SeeOther(w, "./")
	})
	mux.HandleFunc("GET /refresh.js", func(w http.ResponseWriter, r *http.Request) {
		http.ServeFileFS(w, r, files, "pages/refresh.js")
	})

	// The program that mounts this handler may have no CSRF protection of its own.
	guarded := http.NewCrossOriginProtection().Handler(mux)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The path is empty if the request names the mount point without a trailing slash.
		if r.URL.Path == "" {
			r = r.Clone(r.Context())
			r.URL.Path = "/"
		}
		guarded.ServeHTTP(w, r)
	})
}

// withFlush makes the dispatchers store their latest results before the page is rendered. The
// overview does not use it, because that page may be open and refreshing day and night.
func (c *console) flushed(page http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		dispatch.Flush(r.Context(), c.node.Store())
		page(w, r)
	}
}

// view is the data of a template: the fields that all pages share, and the page's own data.
type frame struct {
	Name     string // the name of the page's template
	Root     string // the relative URL of the overview, with a trailing slash
	Title    string
	Now      time.Time
	MayAct   bool
	Who      string // empty if the user is unknown
	LoggedIn bool
	Sites    bool
	Kind     string // "target" or "consumer"
	Done     result
	Page     any
}

// Live reports whether the page refreshes itself.
func (f frame) Live() bool {
	return f.Name != "confirm" && f.Name != "failed" && f.Name != "find" && f.Name != "deliveries"
}

// ConsumerURL returns the relative URL of the page of a target or consumer.
func (f frame) Link(name string) string {
	if name == parked.InvalidRows {
		return f.Root + "rows"
	}
	return f.Root + f.Kind + "/" + url.PathEscape(name)
}

// With returns a copy of the view with other page data, for a nested template.
func (f frame) With(part any) frame {
	f.Page = part
	return f
}

// Form returns the view for the template "form", which posts an action on a consumer. pairs
// holds the names and values of further hidden fields, alternating.
func (f frame) Form(consumer string, pairs ...any) frame {
	fields := map[string]string{"consumer": consumer}
	for i := 0; i+1 < len(pairs); i += 2 {
		fields[fmt.Sprint(pairs[i])] = fmt.Sprint(pairs[i+1])
	}
	return f.With(fields)
}

// actionButton is a button together with the view for its form.
type actionButton struct {
	admin.Action
	Form frame
}

// Buttons returns the view for the template "buttons", which offers the actions on a delivery.
// pairs is passed on to Form.
func (f frame) Buttons(a admin.Account, pairs ...any) frame {
	var list []actionButton
	for _, x := range a.Buttons() {
		fields := pairs
		if x.AtOnce {
			fields = slices.Concat(pairs, []any{"confirm", "yes"})
		}
		list = append(list, actionButton{Action: x, Form: f.Form(a.Target, fields...)})
	}
	return f.With(list)
}

// render responds with a page. name is a template in pages/.
func (c *console) show(w http.ResponseWriter, r *http.Request, status int, name, title string, data any) {
	f := frame{
		Name:     name,
		Root:     root(r),
		Title:    title,
		Now:      c.node.Store().Now().UTC(),
		MayAct:   web.MayAct(r),
		Who:      web.CallerName(r),
		LoggedIn: web.LoggedIn(r),
		Kind:     kindOf(r.Context()),
		Page:     data,
	}
	// If this query fails, the page only lacks the link to the sites.
	f.Sites, _ = headquarters.IsHeadquarters(r.Context(), private.Reader(c.node.Store()))
	f.Done, _ = c.results.get(r.URL.Query().Get("done"))

	var body bytes.Buffer
	if err := pages().ExecuteTemplate(&body, name, f); err != nil {
		web.WriteProblem(w, http.StatusInternalServerError, "", err.Error(), "")
		return
	}

	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", policy)
	h.Set("Cache-Control", "no-store")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)

	page := revealDirection(redactCommands(r.Context(), body.String()))
	_, _ = io.WriteString(w, page) // A client that has disconnected needs no response.
}

// relativeRoot returns the URL of the overview, relative to the requested page.
func root(r *http.Request) string {
	below := strings.TrimPrefix(r.URL.EscapedPath(), "/")
	asked, _, _ := strings.Cut(r.RequestURI, "?")

	// If the request is for the mount point without a slash, such as /status, the browser resolves
	// links against the parent folder.
	if below == "" && !strings.HasSuffix(asked, "/") {
		return path.Base(asked) + "/"
	}
	return "./" + strings.Repeat("../", strings.Count(below, "/"))
}

// renderError responds with a page that shows err, and with a matching HTTP status.
func (c *console) fail(w http.ResponseWriter, r *http.Request, err error) {
	status := http.StatusServiceUnavailable
	_, isInputError := errors.AsType[*web.InputError](err)
	switch {
	case isAnyOf(err, outbox.ErrNotFound, admin.ErrNotFound, consumer.ErrUnknown, capturestate.ErrUnknownTable):
		status = http.StatusNotFound
	case isInputError, isAnyOf(err, admin.ErrSelector, delivery.ErrUnknownState, admin.ErrResend):
		status = http.StatusBadRequest
	}
	c.show(w, r, status, "failed", "That did not work", err.Error())
}

// isAnyOf is like errors.Is with several targets.
func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
