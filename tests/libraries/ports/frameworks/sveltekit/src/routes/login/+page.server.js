import { redirect } from '@sveltejs/kit';

export const actions = {
  async default({ cookies, request }) {
    cookies.set('user', (await request.formData()).get('username'), { path: '/' });
    redirect(303, '/');
  },
};
