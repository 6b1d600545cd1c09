import static jakarta.jms.Session.*;

import jakarta.jms.*;
import java.util.ArrayList;
import java.util.List;

/** Topics and their subscriptions. */
class TopicCases {
    public static Object everySubscriberGetsACopy(Client c) throws JMSException {
        c.send(c.topic, 1);
        MessageConsumer all = c.consumer(c.topic, null), some = c.consumer(c.topic, "n > 2");
        c.send(c.topic, 2, 3);
        var results = new ArrayList<>(List.of(Client.all(all, 2), Client.all(some, 1)));
        all.close();
        c.send(c.topic, 4);
        results.add(c.empty(c.topic, null, 0));
        return results;
    }

    public static Object wildcards(Client c) throws JMSException {
        var one = c.consumer(c.session.createTopic(c.name + ".*"), null);
        var any = c.consumer(c.session.createTopic(c.name + ".#"), null);
        c.send(c.session.createTopic(c.name + ".a"), 1);
        c.send(c.session.createTopic(c.name + ".a.b"), 2);
        return List.of(Client.all(one, 1), Client.all(any, 2));
    }

    public static Object classicWildcard(Client c) throws JMSException {
        var any = c.consumer(c.session.createTopic(c.name + ".>"), null);
        c.send(c.session.createTopic(c.name + ".a.b"), 1);
        return Client.all(any, 0);
    }

    public static Object fullyQualifiedQueueName(Client c) throws JMSException {
        var qualified = c.session.createTopic(c.topic.getTopicName() + "::" + c.name);
        MessageConsumer named = c.consumer(qualified, null), other = c.consumer(c.topic, null);
        c.send(c.topic, 1);
        c.send(qualified, 2);
        return List.of(Client.all(named, 2), Client.all(other, 1));
    }

    public static Object noLocal(Client c) throws JMSException {
        var consumer = c.session.createConsumer(c.topic, "n < 3", true);
        c.send(c.topic, 1);
        Client.send(c.session(AUTO_ACKNOWLEDGE), c.topic, 2, 3);
        return Client.all(consumer, 1);
    }

    public static Object durableSubscription(Client c) throws JMSException {
        try (var connection = c.connect("a")) {
            connection.createSession().createDurableConsumer(c.topic, "name", "n <> 2", false);
        }
        c.send(c.topic, 1, 2, 3);
        var ofAnotherClient = Client.all(c.connect("b").createSession().createDurableConsumer(c.topic, "name"), 0);
        var consumer = c.connect("a").createSession().createDurableConsumer(c.topic, "name", "n <> 2", false);
        var received = Client.all(consumer, 2);
        return List.of(ofAnotherClient, received);
    }

    public static Object changedSubscriptionStartsEmpty(Client c) throws JMSException {
        var session = c.connect("a").createSession();
        var other = session.createTopic(c.name + ".other");
        session.createDurableConsumer(c.topic, "name").close();
        c.send(c.topic, 1);
        session.createDurableConsumer(c.topic, "name", "n <> 3", false).close();
        c.send(c.topic, 2, 3);
        var consumer = session.createDurableConsumer(c.topic, "name", "n <> 3", false);
        var afterSelector = Client.all(consumer, 1);
        consumer.close();
        c.send(c.topic, 4);
        consumer = session.createDurableConsumer(other, "name", "n <> 3", false);
        c.send(c.topic, 5);
        c.send(other, 6);
        return List.of(afterSelector, Client.all(consumer, 1));
    }

    public static Object unsubscribe(Client c) throws JMSException {
        var session = c.connect("a").createSession();
        session.createDurableConsumer(c.topic, "name").close();
        c.send(c.topic, 1);
        return List.of(Client.outcome(() -> session.unsubscribe("name")), Client.outcome(() -> session.unsubscribe("name")),
            Client.all(session.createDurableConsumer(c.topic, "name"), 0));
    }

    /** The messages that two consumers of a shared subscription get together, and whether both get some. */
    private static Object share(Client c, MessageConsumer one, MessageConsumer other) throws JMSException {
        // A drain proves that the broker has the consumer's credit.
        Client.all(one, 0);
        Client.all(other, 0);
        c.send(c.topic, 1, 2, 3, 4, 5, 6, 7, 8, 9);
        List<String> received = Client.all(one, 1), others = Client.all(other, 1);
        received.addAll(others);
        received.sort(null);
        return received;
    }

    public static Object sharedSubscription(Client c) throws JMSException {
        var one = c.session(AUTO_ACKNOWLEDGE).createSharedConsumer(c.topic, c.name, "n > 1");
        var other = c.session(AUTO_ACKNOWLEDGE).createSharedConsumer(c.topic, c.name, "n > 1");
        var results = new ArrayList<>(List.of(share(c, one, other)));
        one.close();
        c.send(c.topic, 10);
        results.add(Client.all(other, 1));
        other.close();
        c.send(c.topic, 11);
        results.add(Client.all(c.session.createSharedConsumer(c.topic, c.name, "n > 1"), 0));
        return results;
    }

    public static Object sharedSubscriptionOfOneClient(Client c) throws JMSException {
        var session = c.connect("a").createSession();
        return share(c, session.createSharedDurableConsumer(c.topic, "name"), session.createSharedDurableConsumer(c.topic, "name"));
    }

    public static Object sharedDurableSubscription(Client c) throws JMSException {
        var one = c.session(AUTO_ACKNOWLEDGE).createSharedDurableConsumer(c.topic, c.name);
        var other = c.session(AUTO_ACKNOWLEDGE).createSharedDurableConsumer(c.topic, c.name);
        var results = new ArrayList<>(List.of(share(c, one, other)));
        one.close();
        other.close();
        c.send(c.topic, 10);
        try (var later = c.session.createSharedDurableConsumer(c.topic, c.name)) {
            results.add(Client.all(later, 1));
        }
        results.add(Client.outcome(() -> c.session.unsubscribe(c.name)));
        results.add(Client.outcome(() -> c.session.unsubscribe(c.name)));
        return results;
    }

    public static Object activeSubscriptionCannotChange(Client c) throws JMSException {
        var active = c.session(AUTO_ACKNOWLEDGE).createSharedDurableConsumer(c.topic, c.name);
        var changed = Client.outcome(() -> c.session.createSharedDurableConsumer(c.topic, c.name, "n = 1"));
        var removed = Client.outcome(() -> c.session.unsubscribe(c.name));
        c.send(c.topic, 2);
        return List.of(changed.equals("ok"), removed.equals("ok"), Client.all(active, 1));
    }

    public static Object duplicateClientId(Client c) throws JMSException {
        c.connect("a").createSession().createDurableConsumer(c.topic, "name");
        var session = new Session[1];
        var connected = Client.outcome(() -> session[0] = c.connect("a").createSession());
        return session[0] == null ? connected : List.of(connected, Client.outcome(() -> session[0].createDurableConsumer(c.topic, "name")));
    }
}
