package main

import (
	"context"
	_ "embed"
	"errors"
	"html/template"
	"log"
	"net/http"
	"net/mail"

	"outlog/manage"
	"outlog/store"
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
	return http.NewCrossOriginProtection().Handler(mux)
}

// pageData is what page.html shows.
type pageData struct {
	Celsius  *float64
	Address  *string
	Failures []manage.Failure
}

func (m *monitor) readPage(ctx context.Context) (page pageData, err error) {
	const query = `SELECT (SELECT celsius FROM readings ORDER BY id DESC LIMIT 1), (SELECT value FROM settings WHERE name = 'address')`
	if err := m.node.Store().Reader().QueryRowContext(ctx, query).Scan(&page.Celsius, &page.Address); err != nil {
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
	page, err := m.readPage(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	if err := pageTemplate.Execute(w, page); err != nil {
		log.Print(err)
	}
}

func (m *monitor) setAddress(w http.ResponseWriter, r *http.Request) {
	address, err := mail.ParseAddress(r.PostFormValue("address"))
	if err != nil {
		http.Error(w, "That is not a mail address.", http.StatusBadRequest)
		return
	}

	returnToPage(w, r, m.node.Update(r.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(r.Context(), `INSERT OR REPLACE INTO settings VALUES ('address', ?)`, address.Address)
		return err
	}))
}

func (m *monitor) retryMail(w http.ResponseWriter, r *http.Request) {
	err := manage.Retry(manage.WithUser(r.Context(), "page"), m.node, "mail", r.PathValue("id"))
	if errors.Is(err, manage.ErrNotFailed) {
		err = nil // A second click finds the mail sent.
	}
	returnToPage(w, r, err)
}

func returnToPage(w http.ResponseWriter, r *http.Request, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	http.Redirect(w, r, "/", http.StatusSeeOther)
}
