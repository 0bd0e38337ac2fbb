package orders

import (
	"bytes"
	"context"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"outlog/store"
)

// The page shows this many orders and articles, and this many lines of each order.
const shopRows = 10

//go:embed shop.html
var shopHTML string

// shopTemplate is parsed on first use, because every outlog command links this package.
var shopTemplate = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("shop").Funcs(templateFuncs).Parse(shopHTML))
})

var templateFuncs = template.FuncMap{
	"money":      formatCents,
	"clock":      func(t time.Time) string { return t.Format("15:04:05.000") },
	"firstLines": func(lines []Line) []Line { return lines[:min(len(lines), shopRows)] },
}

// pageHost is an Outlog whose program has logins, or serves the page below the console.
type pageHost interface {
	// MayAct reports whether to show the forms. The program itself must refuse them otherwise.
	MayAct(*http.Request) bool
	// ConsoleURL returns the console's folder, relative to the page.
	ConsoleURL() string
}

// shopPage is the data of shop.html.
type shopPage struct {
	Nonce           string // lets the page's own script and style run
	PID             int
	URL, ConsoleURL string // relative, in case a proxy adds a prefix
	MayAct          bool
	Form            url.Values
	ExtraFields     template.HTML
	Problem         *problem // nil unless a form was refused
	ToCancel        *View    // nil unless the page asks whether to cancel this order

	Orders                 []shownOrder
	Stock                  []stockLevel
	JustSet                *stockLevel // nil unless the page confirms the form "Set the stock"
	OlderOrders, MoreStock string      // the cursors of the next pages, or ""
}

type shownOrder struct {
	View
	IsPinned bool // the visitor has just placed or chosen it, so it stays at the top
	Details  template.HTML
}

// pageURL returns the URL of a request's page, without its question or its confirmation.
func pageURL(r *http.Request) *url.URL {
	query := r.URL.Query()
	query.Del("ask")
	query.Del("set")
	return &url.URL{Path: "shop", RawQuery: query.Encode()}
}

// newForm returns the values with which the page's forms begin. Its idempotency key makes a form that
// is sent twice place one order.
func newForm() url.Values {
	return url.Values{
		"key": {rand.Text()}, "customer_id": {"c1"}, "sku": {"tea"}, "qty": {"2"}, "unit_price_cents": {"450"},
		"on_hand": {"10"},
	}
}

// fieldLabels has the page's names for the fields of the API.
var fieldLabels = map[string]string{
	"customer_id": "Customer", "sku": "SKU", "qty": "Qty", "unit_price_cents": "Unit price in cents", "on_hand": "On hand",
}

func (s *Service) serveShop(w http.ResponseWriter, r *http.Request) {
	s.renderShop(w, r, http.StatusOK, shopPage{Form: newForm()})
}

// serveShopForm carries out a form, and redirects to the page, so that a reload repeats nothing.
func (s *Service) serveShopForm(w http.ResponseWriter, r *http.Request) {
	next := pageURL(r)
	err := s.submit(w, r, next)
	if err == nil {
		w.Header().Set("Location", next.String())
		w.WriteHeader(http.StatusSeeOther)
		return
	}

	// Show the form again as it was filled in. After an outage it keeps its key, because the order may
	// have been stored.
	page := shopPage{Form: newForm(), Problem: new(s.problemOf(r, err))}
	if label, hasLabel := fieldLabels[page.Problem.Field]; hasLabel {
		page.Problem.Detail = label + strings.TrimPrefix(page.Problem.Detail, page.Problem.Field)
	}
	for name, values := range r.PostForm {
		if name != "key" || page.Problem.Status >= http.StatusInternalServerError {
			page.Form[name] = values
		}
	}
	s.renderShop(w, r, page.Problem.Status, page)
}

// submit carries out a form, and points next at its result.
func (s *Service) submit(w http.ResponseWriter, r *http.Request, next *url.URL) error {
	r.Body = http.MaxBytesReader(w, r.Body, maxBodyBytes)
	if err := r.ParseForm(); err != nil {
		return badRequest("body", fmt.Sprintf("must be a URL-encoded form of at most %d bytes", maxBodyBytes))
	}

	// A phone's keyboard adds a space after a word.
	for _, values := range r.PostForm {
		values[0] = strings.TrimSpace(values[0])
	}

	switch r.PostForm.Get("do") {
	case "place":
		return s.submitOrder(r, next)
	case "cancel":
		if next.Query().Has("order") {
			next.Fragment = "orders"
		}
		_, err := s.Cancel(r.Context(), "", r.PostForm.Get("id"))
		if errors.Is(err, ErrCancelled) {
			return nil // The form was sent twice.
		}
		return err
	case "stock":
		return s.submitStock(r, next)
	}
	return extras{}.submit(r, s.node.Store(), next)
}

var errUnknownForm = badRequest("do", "must be place, cancel or stock")

func (s *Service) submitOrder(r *http.Request, next *url.URL) (err error) {
	key := r.PostForm.Get("key")
	if key == "" {
		return badRequest("key", "is required")
	}

	line := Line{SKU: r.PostForm.Get("sku")}
	if line.Qty, err = formNumber(r, "qty"); err != nil {
		return err
	}
	if line.UnitPriceCents, err = formNumber(r, "unit_price_cents"); err != nil {
		return err
	}
	headers, err := extras{}.eventHeaders(r.PostForm)
	if err != nil {
		return err
	}

	receipt, err := s.place(r.Context(), key, Order{CustomerID: r.PostForm.Get("customer_id"), Lines: []Line{line}}, headers)
	if errors.Is(err, ErrKeyReused) {
		const reason = "has already placed another order; send it again to place this one too"
		return &InputError{Status: http.StatusUnprocessableEntity, Field: "form", Reason: reason}
	}
	if inputErr, ok := errors.AsType[*InputError](err); ok {
		inputErr.Field = strings.TrimPrefix(inputErr.Field, "lines[0].") // The form has only one line.
	}
	if err != nil {
		return err
	}

	next.RawQuery = "order=" + receipt.OrderID
	next.Fragment = "orders"
	return nil
}

func (s *Service) submitStock(r *http.Request, next *url.URL) error {
	onHand, err := formNumber(r, "on_hand")
	if err != nil {
		return err
	}
	level, err := s.setStock(r.Context(), r.PostForm.Get("sku"), onHand)
	if err != nil {
		return err
	}

	query := next.Query()
	query.Set("set", level.SKU)
	next.RawQuery = query.Encode()
	next.Fragment = "stock"
	return nil
}

func formNumber(r *http.Request, field string) (int64, error) {
	n, err := strconv.ParseInt(strings.TrimSpace(r.PostForm.Get(field)), 10, 64)
	if errors.Is(err, strconv.ErrRange) {
		return 0, badRequest(field, "has too many digits")
	}
	if err != nil {
		return 0, badRequest(field, "must be a whole number")
	}
	return n, nil
}

func (s *Service) renderShop(w http.ResponseWriter, r *http.Request, status int, page shopPage) {
	page.Nonce = rand.Text()
	page.PID = os.Getpid()
	page.URL = pageURL(r).String()
	page.MayAct = true
	page.ConsoleURL = "status/"
	if host, ok := s.node.(pageHost); ok {
		page.MayAct = host.MayAct(r)
		page.ConsoleURL = host.ConsoleURL()
	}
	if err := s.readShop(r, &page); err != nil {
		s.writeError(w, r, err)
		return
	}

	var body bytes.Buffer
	if err := shopTemplate().Execute(&body, page); err != nil {
		s.writeError(w, r, err)
		return
	}

	w.Header().Set("Content-Security-Policy", fmt.Sprintf("default-src 'none'; script-src 'nonce-%s'; "+
		"style-src 'nonce-%[1]s'; connect-src 'self'; form-action 'self'; frame-ancestors 'none'", page.Nonce))
	writeHeader(w, status, "text/html; charset=utf-8")
	_, _ = body.WriteTo(w) // This fails only if the client has disconnected.
}

// readShop reads the orders and the stock from one snapshot, so that they agree.
func (s *Service) readShop(r *http.Request, page *shopPage) error {
	ctx := r.Context()
	tx, err := s.node.Store().Reader().BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	query := r.URL.Query()
	if err := page.readOrders(ctx, tx, query); err != nil {
		return err
	}
	if page.Stock, page.MoreStock, err = readStock(ctx, tx, query.Get("after"), shopRows); err != nil {
		return err
	}

	var level stockLevel
	row := tx.QueryRowContext(ctx, `SELECT sku, on_hand FROM inventory WHERE sku = ?`, query.Get("set"))
	found, err := store.Found(row, &level.SKU, &level.OnHand)
	if err != nil {
		return err
	}
	if found {
		page.JustSet = &level
	}

	page.ExtraFields, err = extras{}.orderFields(page.Form)
	return err
}

// readOrders reads the pinned order, if there is one, and a page of the others.
func (page *shopPage) readOrders(ctx context.Context, q store.Querier, query url.Values) error {
	orders, older, err := readOrders(ctx, q, query.Get("before"), shopRows)
	if err != nil {
		return err
	}
	page.OlderOrders = older

	pinnedID := query.Get("order")
	ids := []string{pinnedID}
	for _, order := range orders {
		if order.OrderID != pinnedID {
			ids = append(ids, order.OrderID)
		}
	}

	for _, id := range ids {
		view, err := readView(ctx, q, id)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		details, err := extras{}.orderDetails(ctx, q, view, query, page.MayAct)
		if err != nil {
			return err
		}

		page.Orders = append(page.Orders, shownOrder{View: view, IsPinned: id == pinnedID, Details: details})
		if id == pinnedID && query.Get("ask") == "cancel" && view.Status == "created" {
			page.ToCancel = &view
		}
	}
	return nil
}
