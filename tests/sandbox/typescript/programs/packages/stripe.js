import Stripe from "stripe";

export function job({ see, fails, url, key }) {
  const { hostname, port } = new URL(url);
  const { paymentIntents, webhooks } = new Stripe(key, { host: hostname, port, protocol: "http" });
  const payload = '{"id": "evt_1", "object": "event"}';

  see(() => paymentIntents.create({ amount: 500, currency: "eur" }));
  fails(() => paymentIntents.create({ amount: 5000, currency: "eur" }));
  see(() => {
    const header = webhooks.generateTestHeaderString({ payload, secret: "secret" });
    return webhooks.constructEvent(payload, header, "secret");
  });
  fails(() => webhooks.constructEvent(payload, "t=1,v1=00", "secret"));
}
