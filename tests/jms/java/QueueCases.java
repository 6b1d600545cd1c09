import static jakarta.jms.Session.*;

import jakarta.jms.*;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.qpid.jms.JmsConnection;
import org.apache.qpid.jms.policy.JmsDefaultRedeliveryPolicy;
import java.util.stream.IntStream;

/** Messages, acknowledgements, selectors, browsers, delays, groups and temporary queues. */
class QueueCases {
    public static Object bodies(Client c) throws JMSException {
        var bytes = c.session.createBytesMessage();
        bytes.writeBytes(new byte[3_000_000]);
        var map = c.session.createMapMessage();
        map.setLong("key", 7);
        var stream = c.session.createStreamMessage();
        stream.writeDouble(1.5);
        var producer = c.session.createProducer(c.queue);
        var messages = List.of(c.session.createTextMessage("text"), bytes, map, stream, c.session.createObjectMessage(9), c.session.createMessage());
        for (var message : messages) producer.send(message);
        var consumer = c.consumer(c.queue, null);
        return Arrays.asList(
            ((TextMessage) consumer.receive(Client.TIMEOUT)).getText(),
            ((BytesMessage) consumer.receive(Client.TIMEOUT)).getBodyLength(),
            ((MapMessage) consumer.receive(Client.TIMEOUT)).getObject("key"),
            ((StreamMessage) consumer.receive(Client.TIMEOUT)).readObject(),
            ((ObjectMessage) consumer.receive(Client.TIMEOUT)).getObject(),
            consumer.receive(Client.TIMEOUT).getBody(Object.class));
    }

    public static Object headers(Client c) throws JMSException {
        var sent = c.session.createMessage();
        sent.setJMSType("order");
        sent.setJMSCorrelationID("request");
        sent.setJMSReplyTo(c.topic);
        sent.setShortProperty("short", (short) 3);
        c.session.createProducer(c.queue).send(sent, DeliveryMode.NON_PERSISTENT, 7, 600_000);
        var got = c.consumer(c.queue, null).receive(Client.TIMEOUT);
        return List.of(got.getJMSType(), got.getJMSCorrelationID(), got.getJMSReplyTo().equals(c.topic), got.getJMSDestination().equals(c.queue),
            got.getJMSPriority(), got.getJMSDeliveryMode(), got.getJMSExpiration() - got.getJMSTimestamp(), got.getJMSRedelivered(),
            got.getJMSMessageID().equals(sent.getJMSMessageID()), got.getObjectProperty("short").getClass().getSimpleName());
    }

    public static Object anonymousProducer(Client c) throws JMSException {
        var subscriber = c.consumer(c.topic, null);
        var producer = c.session.createProducer(null);
        producer.send(c.queue, Client.message(c.session, 1));
        producer.send(c.topic, Client.message(c.session, 2));
        producer.send(c.session.createTopic(c.name + ".unheard"), Client.message(c.session, 3));
        return List.of(c.empty(c.queue, null, 1), Client.all(subscriber, 1));
    }

    public static Object priorities(Client c) throws JMSException {
        var producer = c.session.createProducer(c.queue);
        for (int priority : new int[] {0, 3, 4, 9, 5}) producer.send(Client.message(c.session, priority), DeliveryMode.PERSISTENT, priority, 0);
        return c.empty(c.queue, null, 5);
    }

    public static Object redeliveryLimitOfTheClient(Client c) throws JMSException {
        var connection = c.connect(null);
        var policy = new JmsDefaultRedeliveryPolicy();
        policy.setMaxRedeliveries(0);
        ((JmsConnection) connection).setRedeliveryPolicy(policy);
        var session = connection.createSession(SESSION_TRANSACTED);
        var consumer = session.createConsumer(c.queue);
        c.send(c.queue, 1);
        var first = Client.take(consumer, 1);
        session.rollback();
        c.send(c.queue, 2);
        var second = Client.all(consumer, 1);
        session.commit();
        return List.of(first, second, c.empty(c.queue, null, 1));
    }

    public static Object expiry(Client c) throws Exception {
        c.session.createProducer(c.queue).send(Client.message(c.session, 1), DeliveryMode.PERSISTENT, 4, 1);
        Thread.sleep(20);
        c.send(c.queue, 2);
        return c.empty(c.queue, null, 1);
    }

    public static Object clientAcknowledge(Client c) throws JMSException {
        c.send(c.queue, 1, 2, 3, 4);
        var session = c.session(CLIENT_ACKNOWLEDGE);
        var consumer = session.createConsumer(c.queue);
        consumer.receive(Client.TIMEOUT).acknowledge();
        var first = Client.take(consumer, 1);
        session.recover();
        var recovered = Client.take(consumer, 2);
        session.close();
        return List.of(first, recovered, c.empty(c.queue, null, 3));
    }

    public static Object acknowledgeAfterConsumerClosed(Client c) throws JMSException {
        c.send(c.queue, 1, 2);
        var consumer = c.session(CLIENT_ACKNOWLEDGE).createConsumer(c.queue);
        var message = consumer.receive(Client.TIMEOUT);
        consumer.close();
        message.acknowledge();
        return c.empty(c.queue, null, 1);
    }

    public static Object prefetchedMessagesAreNotRedelivered(Client c) throws JMSException {
        c.send(c.queue, 1, 2, 3, 4);
        var received = new ArrayList<String>();
        for (int round = 0; round < 2; round++) {
            try (var consumer = c.session.createConsumer(c.queue)) {
                received.addAll(Client.take(consumer, 1));
            }
            try (var connection = c.connect(null)) {
                received.addAll(Client.take(connection.createSession().createConsumer(c.queue), 1));
            }
        }
        return received;
    }

    public static Object selectors(Client c) throws JMSException {
        c.send(c.queue, IntStream.range(0, 10).toArray());
        return List.of(c.empty(c.queue, "n IN ('1') OR n BETWEEN 3 AND 5", 3), c.empty(c.queue, "missing = 1 OR NOT (n * 2 < 16)", 2),
            c.empty(c.queue, "NOT (missing = 1)", 0), c.empty(c.queue, "", 5));
    }

    public static Object selectorsOnHeaders(Client c) throws JMSException {
        var ids = new ArrayList<Message>();
        c.send(c.queue, 1, message -> message.setJMSType("order"));
        c.send(c.queue, 2, message -> message.setJMSCorrelationID("it's 2"));
        c.send(c.queue, 3, ids::add);
        c.send(c.queue, 4, message -> message.setStringProperty("JMSXGroupID", "group"));
        c.session.createProducer(c.queue).send(Client.message(c.session, 5), DeliveryMode.PERSISTENT, 2, 0);
        var selectors = List.of("JMSPriority < 4 AND JMSDeliveryMode = 'PERSISTENT' AND JMSTimestamp > 0", "JMSXGroupID = 'group'",
            "JMSMessageID = '" + ids.get(0).getJMSMessageID() + "'", "JMSCorrelationID LIKE 'it''s _'", "JMSType = 'order'");
        var received = new ArrayList<>();
        for (var selector : selectors) received.add(c.browse(selector));
        return received;
    }

    public static Object competingSelectors(Client c) throws JMSException {
        MessageConsumer low = c.consumer(c.queue, "n < 3"), high = c.consumer(c.queue, "n > 3");
        c.send(c.queue, 3, 1, 4, 2, 5);
        return List.of(Client.all(low, 2), Client.all(high, 2), c.browse(null));
    }

    public static Object oversizedSelector(Client c) {
        return Client.outcome(() -> c.consumer(c.queue, "s = '" + "a".repeat(20_000) + "'"));
    }

    public static Object browser(Client c) throws JMSException {
        var before = c.browse(null);
        c.send(c.queue, 1, 2, 3);
        return List.of(before, c.browse(null), c.browse("n <> 2"), c.empty(c.queue, null, 3), c.browse(null));
    }

    public static Object browserBeyondPrefetch(Client c) throws JMSException {
        var session = c.session(SESSION_TRANSACTED);
        Client.send(session, c.queue, IntStream.range(0, 2_500).toArray());
        session.commit();
        return c.browse(null).equals(IntStream.range(0, 2_500).mapToObj(String::valueOf).toList());
    }

    public static Object deliveryDelay(Client c) throws JMSException {
        var subscriber = c.consumer(c.topic, null);
        var producer = c.session.createProducer(null);
        producer.setDeliveryDelay(600_000);
        producer.send(c.queue, Client.message(c.session, 1));
        producer.setDeliveryDelay(1_000);
        producer.send(c.queue, Client.message(c.session, 2));
        producer.send(c.topic, Client.message(c.session, 3));
        var results = new ArrayList<>();
        for (var consumer : List.of(c.consumer(c.queue, null), subscriber)) {
            var message = consumer.receive(Client.TIMEOUT);
            results.add(List.of(Client.describe(message), System.currentTimeMillis() >= message.getJMSDeliveryTime(), Client.all(consumer, 0)));
        }
        return results;
    }

    public static Object groupIsNotProcessedInParallel(Client c) throws JMSException {
        var first = c.session(CLIENT_ACKNOWLEDGE).createConsumer(c.queue);
        c.send(c.queue, 1, message -> message.setStringProperty("JMSXGroupID", "a"));
        var held = first.receive(Client.TIMEOUT);
        var second = c.consumer(c.queue, "n < 4");
        for (int number : new int[] {2, 3}) c.send(c.queue, number, message -> message.setStringProperty("JMSXGroupID", "a"));
        var meanwhile = Client.all(second, 0);
        second.close();
        held.acknowledge();
        var next = first.receive(Client.TIMEOUT);
        next.acknowledge();
        return List.of(Client.describe(held), meanwhile, Client.describe(next), Client.take(first, 1));
    }

    public static Object groupWithoutAcknowledgement(Client c) throws JMSException {
        for (int number : new int[] {1, 2}) c.send(c.queue, number, message -> message.setStringProperty("JMSXGroupID", "a"));
        return Client.all(c.session(CLIENT_ACKNOWLEDGE).createConsumer(c.queue), 1);
    }

    public static Object requestAndReply(Client c) throws JMSException {
        var server = c.session(AUTO_ACKNOWLEDGE);
        var requests = server.createConsumer(c.queue);
        var results = new ArrayList<>();
        for (Destination replies : List.of(c.session.createTemporaryQueue(), c.session.createTemporaryTopic())) {
            var consumer = c.session.createConsumer(replies);
            c.send(c.queue, 1, message -> message.setJMSReplyTo(replies));
            var replyTo = requests.receive(Client.TIMEOUT).getJMSReplyTo();
            Client.send(server, replyTo, 2);
            server.createProducer(null).send(replyTo, Client.message(server, 3));
            results.add(List.of(replyTo.equals(replies), Client.all(consumer, 2)));
        }
        return results;
    }

    public static Object temporaryQueueOutlivesItsConsumers(Client c) throws JMSException {
        var queue = c.session.createTemporaryQueue();
        c.session.createConsumer(queue).close();
        c.send(queue, 1);
        return Client.all(c.session.createConsumer(queue), 1);
    }

    public static Object sendToDeletedTemporaryQueue(Client c) throws JMSException {
        var session = c.session(AUTO_ACKNOWLEDGE);
        var requests = c.session.createConsumer(c.queue);
        TemporaryQueue deleted = session.createTemporaryQueue(), kept = session.createTemporaryQueue();
        var addresses = new ArrayList<Destination>();
        for (var queue : List.of(deleted, kept)) {
            c.send(c.queue, 1, message -> message.setJMSReplyTo(queue));
            addresses.add(requests.receive(Client.TIMEOUT).getJMSReplyTo());
        }
        deleted.delete();
        return List.of(Client.outcome(() -> c.send(addresses.get(0), 2)), Client.outcome(() -> c.send(addresses.get(1), 2)));
    }
}
