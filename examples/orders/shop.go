package orders

import (
	"bytes"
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
)

// The page shows this many orders and articles, and this many lines of each order.
const shopRows = 10

//go:embed shop.html
var shopHTML string

// shopTemplate is parsed on first use, because every outlog command links this package.
var shopTemplate = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("shop").Funcs(template.FuncMap{
		"money":      func(cents int64) string { return fmt.Sprintf("%d.%02d", cents/100, cents%100) },
		"clock":      func(t time.Time) string { return t.Format("15:04:05.000") },
		"firstLines": func(lines []Line) []Line { return lines[:min(len(lines), shopRows)] },
	}).Parse(shopHTML))
})

// shopPage is the data of shop.html.
type shopPage struct {
	Nonce   string // lets the page's own script and style run
	PID     int
	Form    url.Values
	Problem *problem // nil unless a form was refused

	Orders                 []View
	Stock                  []stockLevel
	OlderOrders, MoreStock string // the cursors of the next pages, or ""
}

// newForm returns the values with which the page's forms begin. Its idempotency key makes a form that
// is sent twice place one order.
func newForm() url.Values {
	return url.Values{
		"key": {rand.Text()}, "customer_id": {"c1"}, "sku": {"tea"}, "qty": {"2"}, "unit_price_cents": {"450"},
		"on_hand": {"10"},
	}
}

func (s *Service) serveShop(w http.ResponseWriter, r *http.Request) {
	s.renderShop(w, r, http.StatusOK, shopPage{Form: newForm()})
}

// serveShopForm carries out a form, and redirects to the page, so that a reload repeats nothing.
func (s *Service) serveShopForm(w http.ResponseWriter, r *http.Request) {
	err := s.submit(w, r)
	if err == nil {
		samePage := url.URL{Path: "shop", RawQuery: r.URL.Query().Encode()} // relative, in case a proxy adds a prefix
		w.Header().Set("Location", samePage.String())
		w.WriteHeader(http.StatusSeeOther)
		return
	}

	// Show the form again as it was filled in. After an outage it keeps its key, because the order may
	// have been stored.
	page := shopPage{Form: newForm(), Problem: new(s.problemOf(r, err))}
	for name, values := range r.PostForm {
		if name != "key" || page.Problem.Status >= http.StatusInternalServerError {
			page.Form[name] = values
		}
	}
	s.renderShop(w, r, page.Problem.Status, page)
}

func (s *Service) submit(w http.ResponseWriter, r *http.Request) error {
	r.Body = http.MaxBytesReader(w, r.Body, maxBodyBytes)
	if err := r.ParseForm(); err != nil {
		return badRequest("body", fmt.Sprintf("must be a URL-encoded form of at most %d bytes", maxBodyBytes))
	}

	switch r.PostForm.Get("do") {
	case "place":
		return s.submitOrder(r)
	case "cancel":
		_, err := s.Cancel(r.Context(), "", r.PostForm.Get("id"))
		if errors.Is(err, ErrCancelled) {
			return nil // The form was sent twice.
		}
		return err
	case "stock":
		onHand, err := formNumber(r, "on_hand")
		if err != nil {
			return err
		}
		_, err = s.setStock(r.Context(), r.PostForm.Get("sku"), onHand)
		return err
	}
	return badRequest("do", "must be place, cancel or stock")
}

func (s *Service) submitOrder(r *http.Request) (err error) {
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

	_, err = s.Place(r.Context(), key, Order{CustomerID: r.PostForm.Get("customer_id"), Lines: []Line{line}})
	if errors.Is(err, ErrKeyReused) {
		const reason = "has already placed another order; send it again to place this one too"
		return &InputError{Status: http.StatusUnprocessableEntity, Field: "form", Reason: reason}
	}
	if inputErr, ok := errors.AsType[*InputError](err); ok {
		inputErr.Field = strings.TrimPrefix(inputErr.Field, "lines[0].") // The form has only one line.
	}
	return err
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
	if err := s.readShop(r, &page); err != nil {
		s.writeError(w, r, err)
		return
	}

	page.Nonce = rand.Text()
	page.PID = os.Getpid()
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

	var orders []orderSummary
	if orders, page.OlderOrders, err = readOrders(ctx, tx, r.URL.Query().Get("before"), shopRows); err != nil {
		return err
	}
	for _, order := range orders {
		view, err := readView(ctx, tx, order.OrderID)
		if err != nil {
			return err
		}
		page.Orders = append(page.Orders, view)
	}

	page.Stock, page.MoreStock, err = readStock(ctx, tx, r.URL.Query().Get("after"), shopRows)
	return err
}
