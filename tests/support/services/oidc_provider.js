// Serve npm's certified oidc-provider on loopback. Arguments: the port, the console's URL and the client's secret.
// Its sign-in form takes any password, and the login is the account's verified address.

import Provider from "oidc-provider";

const [port, consoleUrl, secret] = process.argv.slice(2);
const provider = new Provider(`http://localhost:${port}`, {
  clients: [
    {
      client_id: "edgewater",
      client_secret: secret,
      redirect_uris: [`${consoleUrl}oidc/callback`],
      post_logout_redirect_uris: [`${consoleUrl}signin.html`],
    },
  ],
  claims: { email: ["email", "email_verified"] },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: sub, email_verified: true }) }),
});
provider.listen(Number(port), "127.0.0.1");
