package derivedid

import "context"

type heirKey struct{}

// WithHeir says that the consumer with this first name runs a handler for work that another consumer has begun.
func WithHeir(ctx context.Context, firstName string) context.Context {
	return context.WithValue(ctx, heirKey{}, firstName)
}

// HeirOf returns the name given to WithHeir, or "".
func HeirOf(ctx context.Context) string {
	name, _ := ctx.Value(heirKey{}).(string)
	return name
}
