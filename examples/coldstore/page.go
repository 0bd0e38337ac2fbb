package main

import (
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
	mux.HandleFunc("POST /address", m.setAddress)
	mux.HandleFunc("POST /retry/{id}", m.retryMail)
	return http.NewCrossOriginProtection().Handler(mux)
}

func (m *monitor) showPage(w http.ResponseWriter, r *http.Request) {
	var page struct {
		Celsius  *float64
		Address  *string
		Failures []manage.Failure
	}
	const query = `SELECT (SELECT celsius FROM readings ORDER BY id DESC LIMIT 1), (SELECT value FROM settings WHERE name = 'address')`
	if err := m.node.Store().Reader().QueryRowContext(r.Context(), query).Scan(&page.Celsius, &page.Address); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}

	for failure, err := range manage.Failures(r.Context(), m.node, manage.Filter{Consumer: "mail"}) {
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		page.Failures = append(page.Failures, failure)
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
