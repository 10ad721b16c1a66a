// SPDX-License-Identifier: Apache-2.0
// Changes the user's own password.

import { send } from '../lib/api.js';
import { find } from '../lib/dom.js';
import { nextPage, notify, onSubmit } from '../lib/forms.js';

const form = /** @type {HTMLFormElement} */ (find('#password'));

onSubmit(form, async ({ old_password, new_password, confirmation }) => {
  if (new_password !== confirmation) throw new Error('the confirmation differs from the new password');
  await send('POST', '/dashboard/profile/password', { old_password, new_password });
  if ('mustChange' in form.dataset) return location.assign(nextPage() ?? '/dashboard/overview');
  form.reset();
  notify('Your password is changed.');
});
