package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func newTopic(c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "topic", Short: "Manage topics, which store messages for readers"}
	cmd.AddCommand(newListTopics(c), c.requireConfirmation(newDeleteTopic(c), "delete topic %s with all its messages"))
	return cmd
}

func newListTopics(c *client) *cobra.Command {
	req := &limpetv1.ListTopicsRequest{Limit: 50}
	l := list[*limpetv1.TopicInfo]{
		short: "List topics, with the number and the size of their messages", limit: &req.Limit,
		fetch: func(ctx context.Context, a limpetv1.AdminClient) ([]*limpetv1.TopicInfo, string, error) {
			res, err := a.ListTopics(ctx, req)
			return res.GetTopics(), limitNote(len(res.GetTopics()), req.GetLimit()), err
		},
		emptyText: "no topics found; a program creates one when it publishes a message with hatchet.streams",
		header:    "NAMESPACE TOPIC MESSAGES BYTES +CREATED LAST-MESSAGE",
		row: func(x *limpetv1.TopicInfo) []string {
			return []string{
				cmp.Or(x.GetNamespace(), "-"), x.GetName(), fmt.Sprint(x.GetMessages()), fmt.Sprint(x.GetBytes()),
				utcTime(x.GetCreatedMs()), utcTime(x.GetPublishedMs()),
			}
		},
	}
	cmd := l.command(c)
	cmd.Flags().StringVar(&req.Search, "search", "", "list only topics whose name or namespace contains this text")
	return cmd
}

func newDeleteTopic(c *client) *cobra.Command {
	req := &limpetv1.DeleteTopicRequest{}
	cmd := &cobra.Command{
		Use: "delete TOPIC", Short: "Delete a topic with all its messages", Args: cobra.ExactArgs(1),
		Long: `Delete a topic with all its messages. Its subscriptions end, and its cursors become invalid.
The next message to the same name creates a new topic.`,
		Annotations: map[string]string{"topic": "TOPIC", "namespace": "--namespace"},
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Topic = args[0]
			return c.do(cmd.Context(), c.timeout, func(ctx context.Context, a limpetv1.AdminClient) error {
				res, err := a.DeleteTopic(ctx, req)
				if err != nil {
					return err
				}
				return c.printResult(messageToMap(res.GetTopic()), "deleted topic %s with %d message(s)", args[0], res.GetTopic().GetMessages())
			})
		},
	}
	cmd.Flags().StringVar(&req.Namespace, "namespace", "", "namespace of the topic")
	return cmd
}
