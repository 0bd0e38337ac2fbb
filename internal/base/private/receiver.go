package private

// ReceiverState returns the dispatch.ReceiverState of a *consumer.Consumer.
var ReceiverState func(consumer any) any
