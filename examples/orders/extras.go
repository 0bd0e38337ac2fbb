package orders

import (
	"context"
	"html/template"
	"net/http"
	"net/url"

	"outlog/consumer"
	"outlog/store"
)

// extras are the places where experiments.go adds to the shop. Its methods replace those of noExtras, so
// the shop still compiles if that file is deleted.
type extras struct {
	//lint:ignore U1000 It is used once experiments.go is deleted.
	noExtras
}

//lint:ignore U1000 It is used once experiments.go is deleted.
type noExtras struct{}

// orderFields returns more fields for the form that places an order.
func (noExtras) orderFields(url.Values) (template.HTML, error) { return "", nil }

// eventHeaders returns the headers for the event of that form.
func (noExtras) eventHeaders(url.Values) (map[string]string, error) { return nil, nil }

// wrap returns the handler that a consumer runs for OrderCreated.
func (noExtras) wrap(_ string, handler createdHandler) createdHandler { return handler }

// orderDetails returns more to show about an order, on the page with the given query.
func (noExtras) orderDetails(_ context.Context, _ store.Querier, _ View, query url.Values, mayAct bool) (template.HTML, error) {
	return "", nil
}

// submit carries out a form that the shop does not know, and points next at its result.
func (noExtras) submit(_ *http.Request, _ *store.DB, next *url.URL) error { return errUnknownForm }

type createdHandler = func(context.Context, *store.Tx, consumer.Event[OrderCreated]) error
