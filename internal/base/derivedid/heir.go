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

type reactionKey struct{}

// WithReaction says that the context is that of a route's OnDead, and not of its handler.
func WithReaction(ctx context.Context) context.Context {
	return context.WithValue(ctx, reactionKey{}, true)
}

// IsReaction reports whether the context comes from WithReaction.
func IsReaction(ctx context.Context) bool { return ctx.Value(reactionKey{}) != nil }
