# SPDX-License-Identifier: Apache-2.0
"""Which sessions and subscriptions exist after each step, by the specification. It predicts no deliveries."""

from dataclasses import dataclass, field

from protocol.differential.scenario import SHORT, Break, Connect, Leave, Messages, Publish, Request, Subscribe, Unsubscribe


@dataclass
class Session:
    connect: Connect
    online: bool = True
    # by its text, a filter and its Subscription Identifier
    filters: dict = field(default_factory=dict)
    # by its text, a filter as it was before any SUBSCRIBE replaced it
    first_options: dict = field(default_factory=dict)
    delayed_will: Messages = None


class Sessions(dict):
    """By the name of the client."""

    def online(self):
        return [client for client, session in self.items() if session.online]

    def matching(self, topic):
        """(client, filter) of each subscription."""
        return [(client, each) for client, session in self.items() for each, _ in session.filters.values() if each.matches(topic)]

    def apply(self, action):
        """Returns the messages that the action publishes, wills included."""
        match action:
            case Connect():
                return self._connect(action)
            case Break():
                return self._connect(action.connect)
            case Leave():
                return self._leave(action)
            case Subscribe():
                session = self[action.client]
                for each in action.filters:
                    if each.text not in session.filters:
                        session.first_options[each.text] = each
                    session.filters[each.text] = (each, action.identifier)
            case Unsubscribe():
                for text in action.filters:
                    self[action.client].filters.pop(text, None)
            case Request():
                return [action.messages, action.reply.messages]
            case Publish():
                return [action.messages]
        return []

    def _connect(self, connect):
        wills = []
        if connect.client in self.online():
            wills += self._leave(Leave(connect.client, None), is_taken_over=True)
        old = self.get(connect.client)
        if old and connect.clean and old.delayed_will:
            wills.append(old.delayed_will)
        kept = {"filters": old.filters, "first_options": old.first_options} if old and not connect.clean else {}
        self[connect.client] = Session(connect, **kept)
        return wills

    def _leave(self, leave, is_taken_over=False):
        session = self[leave.client]
        session.online = False
        connect = session.connect
        # Without a take-over, a SHORT interval is over before the next step.
        over = 0 if is_taken_over else SHORT
        has_ended = (connect.session_expiry if leave.session_expiry is None else leave.session_expiry) <= over
        if has_ended:
            del self[leave.client]
        if not connect.will or leave.reason == 0:
            return []
        if has_ended or connect.will_delay <= over:
            return [connect.will]
        session.delayed_will = connect.will
        return []
