package main

import (
	"context"
	_ "embed"
	"errors"
	"html/template"
	"log"
	"net"
	"net/http"
	"net/mail"
	"net/url"
	"strings"

	"outlog/manage"
)

//go:embed page.html
var pageText string

var pageTemplate = template.Must(template.New("page").Parse(pageText))

func (m *monitor) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", m.showPage)
	mux.HandleFunc("GET /live", m.streamState)
	mux.HandleFunc("POST /address", m.setAddress)
	mux.HandleFunc("POST /retry/{id}", m.retryMail)
	return m.checkHost(http.NewCrossOriginProtection().Handler(mux))
}

// checkHost refuses unknown host names. Another website could otherwise point its own name at this
// machine, and use the page through a visitor's browser.
func (m *monitor) checkHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostName(r.Host)
		isKnown := net.ParseIP(host) != nil || host == "localhost" || host == hostName(m.listen)
		if !isKnown {
			http.Error(w, "Use this machine's IP address, or the name in -listen.", http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func hostName(address string) string { return strings.ToLower((&url.URL{Host: address}).Hostname()) }

// pageData is what page.html shows.
type pageData struct {
	Reading    reading
	MaxCelsius float64
	Address    string
	Console    string
	Failures   []manage.Failure

	Form formResult
}

// formResult is the result of the form that was sent last.
type formResult struct {
	IsRetried          bool
	IsSaved, IsRefused bool
	Typed              string // the refused text
}

func (m *monitor) readPage(ctx context.Context) (page pageData, err error) {
	const selectAddress = `SELECT coalesce((SELECT value FROM settings WHERE name = 'address'), '')`

	page = pageData{MaxCelsius: maxCelsius, Console: m.console}
	reader := m.node.Store().Reader()
	if page.Reading, err = lastReading(ctx, reader); err != nil {
		return page, err
	}
	if err := reader.QueryRowContext(ctx, selectAddress).Scan(&page.Address); err != nil {
		return page, err
	}

	for failure, err := range manage.Failures(ctx, m.node, manage.Filter{Consumer: "mail"}) {
		if err != nil {
			return page, err
		}
		page.Failures = append(page.Failures, failure)
	}
	return page, nil
}

func (m *monitor) showPage(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	m.renderPage(w, r, http.StatusOK, formResult{IsSaved: query.Has("saved"), IsRetried: query.Has("retried")})
}

func (m *monitor) renderPage(w http.ResponseWriter, r *http.Request, status int, form formResult) {
	page, err := m.readPage(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	page.Form = form
	w.WriteHeader(status)
	if err := pageTemplate.Execute(w, page); err != nil {
		log.Print(err)
	}
}

func (m *monitor) setAddress(w http.ResponseWriter, r *http.Request) {
	typed := r.PostFormValue("address")
	address, err := mail.ParseAddress(typed)
	if err != nil {
		m.renderPage(w, r, http.StatusBadRequest, formResult{IsRefused: true, Typed: typed})
		return
	}

	returnToPage(w, r, "/?saved#address", m.saveAddress(r.Context(), address.Address))
}

func (m *monitor) retryMail(w http.ResponseWriter, r *http.Request) {
	err := manage.Retry(manage.WithUser(r.Context(), "page"), m.node, "mail", r.PathValue("id"))
	if errors.Is(err, manage.ErrNotFailed) {
		err = nil // A second click finds the mail sent.
	}
	returnToPage(w, r, "/?retried", err)
}

func returnToPage(w http.ResponseWriter, r *http.Request, path string, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	http.Redirect(w, r, path, http.StatusSeeOther)
}
